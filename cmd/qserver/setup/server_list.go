package setup

import (
	"net"
	"path/filepath"
	"slices"
	"strings"

	"qserver/cmd/qserver/remote"
)

// saveServers adds the hosts to the user's server list. It returns the name of an entry that leads to them, or a
// placeholder. A failure is only a warning, because the nodes do not need the list.
func saveServers(dir directory, previous, next plan, out reporter) (name string) {
	names := next.withLoadBalancer(next.Hosts...)
	for _, host := range names {
		if err := saveServer(dir, host, next.Hosts); err != nil {
			out.warn("%s was not added to your server list: %v", host, err)
			continue
		}
		if name == "" {
			name = host
		}
	}

	// Scripts may still name a host that has left the cluster, so its entry must lead to the current nodes too.
	for _, entry := range entriesOf(previous) {
		if !slices.Contains(names, entry) {
			_ = saveServer(dir, entry, next.Hosts) // it leaves an entry alone if the user has edited it
		}
	}

	if name == "" {
		return "NAME"
	}
	return name
}

// entriesOf returns the names of the entries that lead to a plan's cluster: those of its hosts and load balancer, and
// those of former hosts, which list all of its hosts. An entry's credentials do not identify the cluster, because
// another cluster's setup directory may have had the same path.
func entriesOf(setupPlan plan) []string {
	if len(setupPlan.Hosts) == 0 {
		return nil
	}

	hosts := setupPlan.Hosts
	return slices.Concat(setupPlan.withLoadBalancer(hosts...), remote.ServersListing(httpURLs(hosts)))
}

// saveServer saves an entry that lists host and then the other nodes.
func saveServer(dir directory, host string, nodes []string) error {
	others := slices.DeleteFunc(slices.Clone(nodes), func(node string) bool { return node == host })
	return saveEntry(dir, host, append([]string{host}, others...))
}

// saveEntry saves an entry that lists hosts, with the operator's password file and the CA of the setup directory.
func saveEntry(dir directory, name string, hosts []string) error {
	absDir, err := filepath.Abs(string(dir))
	if err != nil {
		return err
	}

	passwordPath := filepath.Join(absDir, operatorPasswordFile)
	caPath := filepath.Join(absDir, caFile)
	return remote.SaveServer(name, strings.Join(httpURLs(hosts), ","), operatorUser, passwordPath, caPath)
}

func httpURLs(hosts []string) (urls []string) {
	for _, host := range hosts {
		urls = append(urls, httpURL(host))
	}
	return urls
}

func httpURL(host string) string { return "https://" + net.JoinHostPort(host, httpPort) }
