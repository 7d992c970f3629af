package setup

import (
	"bytes"
	"cmp"
	"path/filepath"
	"slices"

	"qserver/internal/shell"
)

// printFirstSteps tells the operator what to do after qserver init has created a setup directory. server is the name
// that the printed commands pass to -server.
func printFirstSteps(dir directory, setupPlan plan, server string, out reporter) {
	out.printLine("Created %s for %s. It holds the secrets, so keep it private, and keep a copy.", dir, setupPlan)
	out.printLine("\nInstall it on each host:\n")
	printInstall(dir, setupPlan.Hosts, out)

	out.printLine("\nThen, on a new server or cluster, set the retry limits:\n")
	out.printLine("  qserver apply -yes %s -server %s", shell.Quote(dir.path(settingsFile)), server)

	dashboardHost := cmp.Or(setupPlan.LoadBalancer, setupPlan.Hosts[0])
	out.printLine("\nApplications  %s, with %s copied to %s",
		dir.path(appEnvironmentFile), caFile, filepath.Join(configDir, caFile))
	out.printLine("Dashboard     %s, as %s with %s",
		httpURL(dashboardHost), operatorUser, dir.path(operatorPasswordFile))
	out.printLine("Prometheus    %s", dir.path(prometheusTokenFile))
	out.printLine("Backups, monitoring and workers: docs/production.md")
}

// replacementGuides explain how to replace each of the nodeFiles on a running node.
var replacementGuides = map[string]string{
	caFile:     "docs/init.md#replace-the-ca",
	caKeyFile:  "docs/init.md#replace-the-ca",
	usersFile:  "docs/init.md#change-the-users",
	secretFile: "docs/security.md#clusters",
}

// printLaterSteps tells the operator what to do after qserver init has run on an existing setup directory. previous and
// next are the directory's bundle before and after that run. Unlike the steps for a new setup, these leave out qserver
// apply, which would remove the settings that a cluster has gained since.
func printLaterSteps(dir directory, previous, next *bundle, out reporter) {
	changedFiles := changedNodeFiles(previous, next)
	changedPlan := previous.Plan.Revision != next.Plan.Revision
	changed := changedPlan || len(changedFiles) > 0

	hadBundle := previous.Files != nil
	if !hadBundle || !changed {
		out.printLine("%s is up to date for %s. Install it on the hosts that lack it:\n", dir.path(bundleFile), next.Plan)
		printInstall(dir, next.Plan.Hosts, out)
		out.printLine("\nA new cluster continues with docs/production.md, " +
			"and a changed one with docs/init.md#add-or-replace-a-node.")
		return
	}

	out.printLine("Updated %s for %s. Update your copies too: a new node must not get an old bundle.",
		dir.path(bundleFile), next.Plan)
	for _, name := range changedFiles {
		out.printLine("%s has changed. Installed nodes keep theirs until you copy it to them: see %s",
			dir.path(name), replacementGuides[name])
	}

	if changedPlan {
		printChangeSteps(dir, previous.Plan, next.Plan, out)
	}
}

// changedNodeFiles returns the names of the files that differ between two bundles.
func changedNodeFiles(previous, next *bundle) []string {
	var changedFiles []string
	for _, name := range nodeFiles {
		if !bytes.Equal(previous.Files[name], next.Files[name]) {
			changedFiles = append(changedFiles, name)
		}
	}
	return changedFiles
}

// printChangeSteps prints how to bring a running server or cluster from the previous plan to the next.
func printChangeSteps(dir directory, previous, next plan, out reporter) {
	staying, added, removed := compareHosts(previous, next)

	out.printLine("\nInstall it on each host, and restart those that say so, one at a time:\n")
	printInstall(dir, slices.Concat(staying, added), out)

	hostsChanged := len(added) > 0 || len(removed) > 0
	if previous.isCluster() && hostsChanged {
		printMembershipSteps(staying[0], added, removed, out) // checkNewHosts has ensured that a host stays
	}

	out.printLine("\nThen give the applications the new %s.", dir.path(appEnvironmentFile))
	if previous.PlainMemcached != next.PlainMemcached {
		out.printLine("Until then, they cannot use a node that you have restarted.")
	}

	for _, host := range removed {
		out.printLine("On %s, disable the service, and erase the secrets in %s. Delete it from your server list.",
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

// printInstall prints, for each host, the command that installs the bundle there.
func printInstall(dir directory, hosts []string, out reporter) {
	bundlePath := shell.Quote(dir.path(bundleFile))
	for _, host := range hosts {
		out.printLine("  ssh %s sudo qserver init -node %s < %s", host, host, bundlePath)
	}
}
