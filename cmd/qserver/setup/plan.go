package setup

import (
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
)

const (
	memcachedPort = "11211"
	httpPort      = "1978"
	clusterPort   = "7001"
)

// plan is what the user has chosen. It contains no secret.
type plan struct {
	Hosts          []string `json:"hosts"`
	LoadBalancer   string   `json:"load_balancer,omitempty"`
	PlainMemcached bool     `json:"plain_memcached,omitempty"`
	Kubernetes     release  `json:"kubernetes,omitempty"`
	Revision       int64    `json:"revision"` // of the whole bundle: see revision.go
}

// planChange is what a command line asks for. Empty fields leave the plan as it is.
type planChange struct {
	hosts          []string
	loadBalancer   *string
	plainMemcached *bool
	kubernetes     release
}

// withChange returns a copy of p with the hosts and options that were given to qserver init; the others stay as they
// are. p is the zero plan for a new setup.
func (p plan) withChange(change planChange) (next plan, err error) {
	if p.Kubernetes != "" || change.kubernetes != "" {
		return p.onKubernetes(change)
	}

	next, err = change.applyTo(p)
	if err != nil {
		return next, err
	}

	// An existing setup must keep at least one of its hosts, and a cluster must remain a cluster.
	return next, p.checkNewHosts(next)
}

// applyTo returns a copy of previous with the given hosts and options, and with host names in their canonical form.
func (change planChange) applyTo(previous plan) (next plan, err error) {
	next = previous
	if len(change.hosts) > 0 {
		next.Hosts, err = parseHosts(change.hosts)
		if err != nil {
			return next, err
		}
	}

	if change.plainMemcached != nil {
		next.PlainMemcached = *change.plainMemcached
	}

	if change.loadBalancer != nil {
		next.LoadBalancer = *change.loadBalancer
	}
	if next.LoadBalancer != "" {
		next.LoadBalancer, err = parseHost(next.LoadBalancer)
		if err != nil {
			return next, err
		}
	}
	return next, nil
}

// checkNewHosts returns an error unless next has hosts, and continues the server or cluster of p.
func (p plan) checkNewHosts(next plan) error {
	switch {
	case len(next.Hosts) == 0:
		return cli.UsageError("HOST is missing, as in: qserver init q1 q2 q3")
	case len(p.Hosts) > 0 && !slices.ContainsFunc(next.Hosts, p.hasHost):
		return cli.UsageError("the setup directory is for %s: to add a node, list all hosts; "+
			"for a separate cluster, choose another -dir; if all its hosts have new names, "+
			"see docs/init.md#rename-the-hosts", p)
	case p.isCluster() && !next.isCluster():
		return cli.UsageError("the setup directory is for %s: list all its hosts, or use -node to install one", p)
	}
	return nil
}

func (p plan) isCluster() bool { return len(p.Hosts) > 1 }

func (p plan) String() string {
	if p.Kubernetes != "" {
		return "the release " + string(p.Kubernetes)
	}
	if p.isCluster() {
		return "the cluster " + strings.Join(p.Hosts, " ")
	}
	return "the single server " + strings.Join(p.Hosts, " ")
}

// tlsPorts returns the nodes' value of -tls-ports.
func (p plan) tlsPorts() string {
	if p.PlainMemcached {
		return "admin"
	}
	return "both"
}

func (p plan) hasHost(host string) bool { return slices.Contains(p.Hosts, host) }

// findHost returns the plan's spelling of the host that -node names.
func (p plan) findHost(node string) (string, error) {
	host, err := parseHost(node)
	if err != nil {
		return "", err
	}

	if !p.hasHost(host) {
		return host, cli.UsageError("the bundle has no host %[1]s, only %[2]s; nothing was changed."+
			" To add it, first run this where you created the bundle: qserver init %[2]s %[1]s",
			host, strings.Join(p.Hosts, " "))
	}
	return host, nil
}

// likelierHost returns the host that matches a machine's hostname if node does not, and otherwise "". Either name may
// lack its domain.
func (p plan) likelierHost(node, hostname string) string {
	matches := func(host string) bool {
		// With a final dot, q1 matches q1.example.com, but not q10.
		planned := host + "."
		actual := strings.ToLower(hostname) + "."
		return strings.HasPrefix(planned, actual) || strings.HasPrefix(actual, planned)
	}

	i := slices.IndexFunc(p.Hosts, matches)
	if i < 0 || matches(node) {
		return ""
	}
	return p.Hosts[i]
}

// withLoadBalancer returns hosts, followed by the load balancer if there is one.
func (p plan) withLoadBalancer(hosts ...string) []string {
	if p.LoadBalancer == "" || slices.Contains(hosts, p.LoadBalancer) {
		return hosts
	}
	return append(slices.Clone(hosts), p.LoadBalancer)
}

// appEnvironment returns the variables with which an application connects, in a syntax that systemd, Docker, dotenv
// libraries and shells all read.
func (p plan) appEnvironment(login string) []byte {
	hosts := slices.Clone(p.Hosts)
	if p.LoadBalancer != "" {
		hosts = []string{p.LoadBalancer}
	}

	for i, host := range hosts {
		if strings.Contains(host, ":") { // an IPv6 address needs brackets in a URL
			hosts[i] = "[" + host + "]"
		}
	}

	server := login + "@" + strings.Join(hosts, ",")
	ca := configDir + "/" + caFile
	if p.PlainMemcached { // some framework features use the HTTP port, which has TLS all the same
		return []byte("QSERVER_URL=qserver://" + server + "\nQSERVER_ADMIN_CA=" + ca + "\n")
	}
	return []byte("QSERVER_URL=qservers://" + server + "?ca=" + ca + "\n")
}

func clusterAddress(host string) string { return net.JoinHostPort(host, clusterPort) }

// parseHosts reads the hosts of a command line. An argument may list several, separated by commas or spaces.
func parseHosts(args []string) (hosts []string, err error) {
	for _, arg := range args {
		words := strings.Fields(strings.ReplaceAll(arg, ",", " "))
		if len(words) == 0 {
			return nil, cli.UsageError("one of the hosts is empty")
		}

		for _, word := range words {
			host, err := parseHost(word)
			if err != nil {
				return nil, err
			}
			if slices.Contains(hosts, host) {
				return nil, cli.UsageError("the host %s is listed twice", host)
			}
			hosts = append(hosts, host)
		}
	}
	return hosts, nil
}

var (
	hostName = regexp.MustCompile(`^[a-z0-9]+((-+|\.)[a-z0-9]+)*$`)
	numeric  = regexp.MustCompile(`^[0-9.]+$`)
)

// parseHost returns a host name or IP address in its canonical form. It refuses what TLS clients would not match in a
// certificate, such as a name with an underscore.
func parseHost(text string) (string, error) {
	ip, err := netip.ParseAddr(strings.Trim(text, "[]"))
	isUsableIP := err == nil && !ip.IsUnspecified() && ip.Zone() == ""
	if isUsableIP {
		return ip.Unmap().String(), nil
	}

	name := strings.ToLower(strings.TrimSuffix(text, "."))
	if !hostName.MatchString(name) || numeric.MatchString(name) {
		return "", cli.UsageError("%q is not a host: give an IP address, "+
			"or a name of letters, digits, hyphens and dots, without a user or port", text)
	}
	return name, nil
}
