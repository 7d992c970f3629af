package setup

import (
	"net"
	"path/filepath"
	"slices"

	"qserver/cmd/qserver/remote"
)

// saveServers adds the hosts to the user's server list. It returns the name of an entry that leads to them, or a
// placeholder. A failure is only a warning, because the nodes do not need the list.
func saveServers(dir directory, setupPlan plan, out reporter) (name string) {
	names := setupPlan.withLoadBalancer(setupPlan.Hosts...)
	for _, host := range names {
		if err := saveServer(dir, host, setupPlan.Hosts); err != nil {
			out.warn("%s was not added to your server list: %v", host, err)
			continue
		}
		if name == "" {
			name = host
		}
	}

	// Scripts may still name a host that has left the cluster, so its entry must lead to the current nodes too. For the
	// entries of other servers, saveServer fails and changes nothing.
	for _, other := range remote.ServerNames() {
		if !slices.Contains(names, other) {
			_ = saveServer(dir, other, setupPlan.Hosts)
		}
	}

	if name == "" {
		return "NAME"
	}
	return name
}

// saveServer saves an entry that lists host and then the other nodes, with the operator's password file and the CA of
// the setup directory.
func saveServer(dir directory, host string, nodes []string) error {
	absDir, err := filepath.Abs(string(dir))
	if err != nil {
		return err
	}

	urls := httpURL(host)
	for _, node := range nodes {
		if node != host {
			urls += "," + httpURL(node)
		}
	}

	passwordPath := filepath.Join(absDir, operatorPasswordFile)
	caPath := filepath.Join(absDir, caFile)
	return remote.SaveServer(host, urls, operatorUser, passwordPath, caPath)
}

func httpURL(host string) string { return "https://" + net.JoinHostPort(host, httpPort) }
