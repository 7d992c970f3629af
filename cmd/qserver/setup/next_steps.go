package setup

import (
	"bytes"
	"path/filepath"
	"strings"

	"qserver/internal/shell"
)

// printFirstSteps tells the operator what to do after qserver init has created a setup directory. server is the name
// that the printed commands pass to -server.
func printFirstSteps(dir directory, setupPlan plan, server string, out reporter) {
	out.printLine("Created %s for %s. It holds the secrets, so keep it private, and keep a copy.", dir, setupPlan)
	out.printLine("\nInstall it on each host:\n")
	printInstall(dir, setupPlan.Hosts, out)

	out.printLine("\nThen, on a new server or cluster, set the retry limits:\n")
	out.printLine("  qserver apply -yes %s -server %s", shell.Quote(dir.path(queuesFile)), server)

	out.printLine("\nApplications  %s, with %s copied to %s",
		dir.path(appEnvironmentFile), caFile, filepath.Join(configDir, caFile))
	out.printLine("Dashboard     ssh -L %[1]s:localhost:%[1]s %s, and open %s", httpPort, setupPlan.Hosts[0], httpURL("localhost"))
	out.printLine("              as %s with %s", operatorUser, dir.path(operatorPasswordFile))
	out.printLine("Prometheus    %s", dir.path(prometheusTokenFile))
	out.printLine("Settings      %s, for all nodes", dir.path(settingsFile))
	out.printLine("Backups, monitoring and workers: docs/production.md")
}

// printLaterSteps tells the operator what to do after qserver init has run on an existing setup directory. previous and
// next are the directory's bundle before and after that run. Unlike the steps for a new setup, these leave out qserver
// apply, which would remove the settings that a cluster has gained since.
func printLaterSteps(dir directory, previous, next *bundle, out reporter) {
	hadBundle := previous.Files != nil
	if !hadBundle || previous.Plan.Revision == next.Plan.Revision {
		format := "%s is up to date for %s. Install it on the hosts that lack it:\n"
		if !hadBundle {
			format = "Created %s for %s. Install it on the hosts that lack it:\n"
		}
		out.printLine(format, dir.path(bundleFile), next.Plan)
		printInstall(dir, next.Plan.Hosts, out)
		out.printLine("\nAdd -update for a host that has an earlier bundle. " +
			"A new cluster continues with docs/production.md.")
		out.printLine("If you are rebuilding a lost cluster, restore first: docs/backup.md#rebuild-a-lost-cluster")
		return
	}

	out.printLine("Updated %s for %s. Update your copies too: a new node must not get an old bundle.",
		dir.path(bundleFile), next.Plan)

	changed := func(name string) bool { return !sameContent(name, previous.Files[name], next.Files[name]) }
	if changed(secretFile) {
		out.printLine("\nThe secret has changed. The nodes refuse this bundle until you have followed " +
			"docs/security.md#change-the-secret")
	}
	if changed(caKeyFile) {
		out.printLine("\nThe CA has changed. Take the following steps only once all clients trust it: " +
			"docs/certificates.md#replace-the-ca")
	}

	printChangeSteps(dir, previous.Plan, next.Plan, out)
}

// printChangeSteps prints how to bring a running server or cluster from the previous plan to the next bundle.
func printChangeSteps(dir directory, previous, next plan, out reporter) {
	staying, added, removed := compareHosts(previous, next)
	if len(added) > 0 && len(removed) > 0 {
		out.printLine("\nThese steps replace %s with an empty machine. If a machine only has a new name, "+
			"follow docs/init.md#rename-the-hosts instead.", strings.Join(removed, " and "))
	}

	out.printLine("\nUpdate each node, and restart those that say so, one at a time:\n")
	printInstall(dir, staying, out, "-update")
	if len(added) > 0 {
		out.printLine("\nInstall it on each new host:\n")
		printInstall(dir, added, out)
	}

	hostsChanged := len(added) > 0 || len(removed) > 0
	if previous.isCluster() && hostsChanged {
		printMembershipSteps(staying[0], added, removed, out) // checkNewHosts has ensured that a host stays
	}

	const anyLogin = ""
	if !bytes.Equal(previous.appEnvironment(anyLogin), next.appEnvironment(anyLogin)) {
		out.printLine("\nThen give the applications the new %s.", dir.path(appEnvironmentFile))
	}
	if previous.PlainMemcached != next.PlainMemcached {
		out.printLine("Until then, they cannot use a node that you have restarted.")
	}

	for _, host := range removed {
		out.printLine("Once %s has left the cluster, disable its service, and erase the secrets in its %s.",
			host, configDir)
	}
}

// compareHosts returns the hosts that are in both plans, only in next, and only in previous.
func compareHosts(previous, next plan) (staying, added, removed []string) {
	for _, host := range next.Hosts {
		if previous.hasHost(host) {
			staying = append(staying, host)
		} else {
			added = append(added, host)
		}
	}

	for _, host := range previous.Hosts {
		if !next.hasHost(host) {
			removed = append(removed, host)
		}
	}
	return staying, added, removed
}

// printMembershipSteps prints the commands that add and remove cluster members. They run on stayingHost.
func printMembershipSteps(stayingHost string, added, removed []string, out reporter) {
	out.printLine("\nIf the cluster already runs, change its members:\n")

	// A new node must have the leader in its list, so first move the leadership to a node that stays.
	if len(removed) > 0 {
		out.printLine("  ssh %s sudo qserver cluster lead %s", stayingHost, shell.Quote(clusterAddress(stayingHost)))
	}

	for _, host := range added {
		out.printLine("  ssh %s sudo qserver cluster add %s", stayingHost, shell.Quote(clusterAddress(host)))
	}
	for _, host := range removed {
		out.printLine("  ssh %s sudo qserver cluster remove %s", stayingHost, shell.Quote(clusterAddress(host)))
	}
}

// printInstall prints, for each host, the command that installs the bundle there with these further flags.
func printInstall(dir directory, hosts []string, out reporter, flags ...string) {
	bundlePath := shell.Quote(dir.path(bundleFile))
	for _, host := range hosts {
		arguments := strings.Join(append([]string{host}, flags...), " ")
		out.printLine("  ssh %s sudo qserver init -node %s < %s", host, arguments, bundlePath)
	}
}
