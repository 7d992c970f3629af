package setup

import (
	"cmp"
	"net"
	"path/filepath"
	"slices"
	"strings"

	"qserver/cmd/qserver/remote"
	"qserver/internal/shell"
)

// prepare creates or updates the setup directory, and prints the next steps.
func prepare(d directory, change planChange, out report) error {
	previous, err := d.savedPlan()
	if err != nil {
		return err
	}
	next, err := previous.with(change)
	if err != nil {
		return err
	}

	created, err := d.create()
	if err != nil {
		return err
	}
	onlyCAWasRemoved := d.lacks(caFile) && d.lacks(caKeyFile) && !d.lacks(secretFile) && !d.lacks(bundleFile)
	if onlyCAWasRemoved {
		if err := d.createCA(); err != nil {
			return err
		}
		out.warn("created a new CA, which the nodes and clients do not know yet: see docs/init.md#replace-the-ca")
	}

	packed, err := d.pack(next)
	if err != nil {
		return err
	}
	if err := d.updateAppEnvironment(previous, next, out); err != nil {
		return err
	}
	if err := d.write(bundleFile, packed); err != nil {
		return err
	}
	server := saveServers(d, next, out)

	if len(next.Hosts) == 2 {
		out.warn("a cluster of two nodes stops if either fails; use three")
	}
	if next.PlainMemcached {
		out.warn("with -plain-memcached, jobs and the application's password cross the network unencrypted")
	}

	if created {
		out.say("Created %s. It holds the secrets, so keep it private, and keep a copy.", d)
	} else {
		out.say("Updated %s for %s.", d.path(bundleFile), strings.Join(next.Hosts, " "))
	}
	if previous.Revision == 0 || previous.Revision == next.Revision {
		printFirstSteps(d, next, server, out)
	} else {
		printChangeSteps(d, previous, next, out)
	}
	return nil
}

// saveServers adds the hosts to the user's server list. It returns the name of an entry that leads to them, or a
// placeholder. A failure is only a warning, because the nodes do not need the list.
func saveServers(d directory, p plan, out report) (name string) {
	for _, host := range p.withLoadBalancer(p.Hosts...) {
		if err := saveServer(d, host); err != nil {
			out.warn("%s was not added to your server list: %v", host, err)
			continue
		}
		name = cmp.Or(name, host)
	}
	return cmp.Or(name, "NAME")
}

func saveServer(d directory, host string) error {
	absolute, err := filepath.Abs(string(d))
	if err != nil {
		return err
	}
	return remote.SaveServer(host, httpURL(host), operatorUser, filepath.Join(absolute, operatorPasswordFile), filepath.Join(absolute, caFile))
}

func httpURL(host string) string { return "https://" + net.JoinHostPort(host, httpPort) }

func printFirstSteps(d directory, p plan, server string, out report) {
	out.say("\nInstall it on each host:\n")
	printInstall(d, p.Hosts, out)

	out.say("\nThen, on a new server or cluster, set the retry limits:\n")
	out.say("  qserver apply -yes %s -server %s", shell.Quote(d.path(settingsFile)), server)

	out.say("\nApplications  %s, with %s copied to %s", d.path(appEnvironmentFile), caFile, filepath.Join(configDir, caFile))
	out.say("Dashboard     %s, as %s with %s", httpURL(cmp.Or(p.LoadBalancer, p.Hosts[0])), operatorUser, d.path(operatorPasswordFile))
	out.say("Prometheus    %s", d.path(prometheusTokenFile))
	out.say("Backups, monitoring and workers: docs/production.md")
}

// printChangeSteps prints how to bring a running server or cluster from the previous plan to the next.
func printChangeSteps(d directory, previous, next plan, out report) {
	added := slices.DeleteFunc(slices.Clone(next.Hosts), previous.has)
	removed := slices.DeleteFunc(slices.Clone(previous.Hosts), next.has)
	staying := slices.DeleteFunc(slices.Clone(next.Hosts), func(host string) bool { return !previous.has(host) })

	out.say("\nInstall it on each host, and restart those that say so, one at a time:\n")
	printInstall(d, slices.Concat(staying, added), out)

	if previous.isCluster() && len(added)+len(removed) > 0 {
		out.say("\nIf the cluster already runs, change its members:\n")
		if len(removed) > 0 { // a new node must have the leader in its list
			out.say("  ssh %s sudo qserver cluster lead %s", staying[0], shell.Quote(clusterAddress(staying[0])))
		}
		for _, host := range added {
			out.say("  ssh %s sudo qserver cluster add %s", staying[0], shell.Quote(clusterAddress(host)))
		}
		for _, host := range removed {
			out.say("  ssh %s sudo qserver cluster remove %s", staying[0], shell.Quote(clusterAddress(host)))
		}
	}

	out.say("\nThen give the applications the new %s.", d.path(appEnvironmentFile))
}

func printInstall(d directory, hosts []string, out report) {
	for _, host := range hosts {
		out.say("  ssh %[1]s sudo qserver init -node %[1]s < %s", host, shell.Quote(d.path(bundleFile)))
	}
}
