package setup

import (
	"net"
	"path/filepath"

	"qserver/cmd/qserver/remote"
)

// saveServers adds the hosts to the user's server list. It returns the name of an entry that leads to them, or a
// placeholder. A failure is only a warning, because the nodes do not need the list.
func saveServers(dir directory, setupPlan plan, out reporter) (name string) {
	for _, host := range setupPlan.withLoadBalancer(setupPlan.Hosts...) {
		if err := saveServer(dir, host); err != nil {
			out.warn("%s was not added to your server list: %v", host, err)
			continue
		}
		if name == "" {
			name = host
		}
	}

	if name == "" {
		return "NAME"
	}
	return name
}

// saveServer adds host to the user's server list, with the operator's password file and the CA of the setup directory.
func saveServer(dir directory, host string) error {
	absDir, err := filepath.Abs(string(dir))
	if err != nil {
		return err
	}

	passwordPath := filepath.Join(absDir, operatorPasswordFile)
	caPath := filepath.Join(absDir, caFile)
	return remote.SaveServer(host, httpURL(host), operatorUser, passwordPath, caPath)
}

func httpURL(host string) string { return "https://" + net.JoinHostPort(host, httpPort) }
