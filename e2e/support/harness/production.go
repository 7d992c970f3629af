package harness

import (
	"crypto/tls"
	"crypto/x509"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// Operator is the user with all permissions that qserver init creates.
const Operator = "operator"

// productionHosts are the nodes' names. Nothing connects to them, because flags move every port to 127.0.0.1.
var productionHosts = []string{"q1.localhost", "q2.localhost", "q3.localhost"}

// Production is the set-up of docs/production.md on loopback: three nodes made by qserver init, with TLS on both
// ports, users and retry limits. The methods of its nodes verify the certificate and authenticate as [Operator].
type Production struct {
	Nodes []*Process  // they keep their addresses when they restart
	CA    string      // path of ca.pem
	TLS   *tls.Config // trusts only the CA

	t              testing.TB
	program        string
	dir            string   // the operator's home; it also holds each host's root directory
	peers          []string // the cluster addresses of Nodes, in ascending order
	plainMemcached bool
}

// StartProduction sets up a three-node cluster with [NewProduction], and starts it with the given flags.
func StartProduction(t testing.TB, serverFlags ...string) *Production {
	t.Helper()
	production := NewProduction(t)
	production.Start(serverFlags...)
	return production
}

// NewProduction runs qserver init with these flags, and installs its bundle for each node. It starts nothing.
func NewProduction(t testing.TB, initFlags ...string) *Production {
	t.Helper()
	return NewProductionOf(t, Binary(t), initFlags...)
}

// NewProductionOf is [NewProduction] for another build, which may not accept the files that this one writes.
func NewProductionOf(t testing.TB, program string, initFlags ...string) *Production {
	t.Helper()

	production := &Production{
		t:              t,
		program:        program,
		dir:            DataDir(t),
		plainMemcached: slices.Contains(initFlags, "-plain-memcached"),
	}
	setupDir := production.File("")
	initArgs := slices.Concat([]string{"-dir", setupDir}, initFlags, productionHosts)
	production.runInit("", initArgs...)

	production.CA = production.File("ca.pem")
	production.TLS = &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "127.0.0.1"}
	caPEM := []byte(production.read("ca.pem"))
	if !production.TLS.RootCAs.AppendCertsFromPEM(caPEM) {
		t.Fatalf("%s has no certificate", production.CA)
	}

	for range productionHosts {
		production.peers = append(production.peers, FreeAddress(t))
	}
	for i, host := range productionHosts {
		node := production.install(host, production.peers[i])
		production.Nodes = append(production.Nodes, node)
	}
	return production
}

// runInit runs qserver init with a home of its own, because it adds to the user's server list.
func (p *Production) runInit(stdin string, args ...string) {
	p.t.Helper()
	Command{
		Program: p.program,
		Args:    append([]string{"init"}, args...),
		Env:     []string{"HOME=" + p.dir, "XDG_CONFIG_HOME=" + filepath.Join(p.dir, ".config")},
		Stdin:   stdin,
	}.MustRun(p.t)
}

// install unpacks the bundle of qserver init for one host, and returns its node, not yet started. self is the node's
// cluster address.
func (p *Production) install(host, self string) *Process {
	p.t.Helper()

	root := filepath.Join(p.dir, host)
	p.runInit(p.read("bundle"), "-node", host, "-root", root)

	admin := FreeAddress(p.t)
	return &Process{
		T:          p.t,
		Program:    []string{p.program},
		Dir:        filepath.Join(root, "var/lib/qserver"),
		Addr:       FreeAddress(p.t),
		HTTP:       admin,
		Production: p,
		defaults: []string{
			"-config", filepath.Join(root, "etc/qserver/qserver.yaml"),
			"-admin", admin,
			"-cluster", strings.Join(p.peers, ","),
			"-cluster-listen", self,
			"-cluster-timeout", "3s", // a loaded machine must not cause an election
		},
	}
}

// UseDefaultTimeout makes the nodes start without -cluster-timeout.
func (p *Production) UseDefaultTimeout() {
	for _, node := range p.Nodes {
		flag := slices.Index(node.defaults, "-cluster-timeout")
		node.defaults = slices.Delete(node.defaults, flag, flag+2)
	}
}

// Start starts the nodes with further flags, waits until the cluster offers all features, and applies queues.yaml
// through a follower. The nodes are killed at the end of the test.
func (p *Production) Start(serverFlags ...string) {
	p.t.Helper()

	for _, node := range p.Nodes {
		node.Args = append(node.Args, serverFlags...)
		node.Launch()
	}
	p.t.Cleanup(p.logIfFailed)

	for _, node := range p.Nodes {
		if !node.Ready() {
			p.t.Fatalf("the node at %s did not start", node.HTTP)
		}
	}

	p.Leader() // waits for the election
	p.Follower().MustRun(p.t, "apply", "-yes", p.File("queues.yaml"))
}

func (p *Production) logIfFailed() {
	if !p.t.Failed() {
		return
	}

	for _, node := range p.Nodes {
		p.t.Logf("the node at %s printed\n%s", node.HTTP, node.Output())
	}
}

// Leader waits until the running nodes are healthy, and returns their leader.
func (p *Production) Leader() *Process {
	p.t.Helper()
	return AwaitLeader(p.t, p.running()...)
}

// Followers waits until the running nodes are healthy, and returns all of them but the leader.
func (p *Production) Followers() []*Process {
	p.t.Helper()
	leader := p.Leader()
	return slices.DeleteFunc(p.running(), func(node *Process) bool { return node == leader })
}

// Follower returns the first of Followers.
func (p *Production) Follower() *Process {
	p.t.Helper()
	return p.Followers()[0]
}

// TransferLeadership makes a node the leader. On a loaded machine, a single transfer can time out.
func (p *Production) TransferLeadership(t testing.TB, to *Process) {
	t.Helper()
	Await(t, "a transfer of the leadership", func() error {
		_, err := p.Leader().Run(t, "cluster", "lead", p.Peer(to))
		return err
	})
}

// running returns a new slice of the nodes that have started and not exited.
func (p *Production) running() []*Process {
	isStopped := func(node *Process) bool { return !node.Running() }
	return slices.DeleteFunc(slices.Clone(p.Nodes), isStopped)
}

// Peer returns a node's cluster address.
func (p *Production) Peer(node *Process) string {
	return p.peers[slices.Index(p.Nodes, node)]
}

// File returns the path of a file in the directory that qserver init wrote.
func (p *Production) File(name string) string {
	return filepath.Join(p.dir, "qserver-setup", name)
}

// read returns the contents of a file in the directory that qserver init wrote.
func (p *Production) read(name string) string {
	p.t.Helper()

	text, err := os.ReadFile(p.File(name))
	if err != nil {
		p.t.Fatal(err)
	}
	return string(text)
}

func (p *Production) write(path, text string) {
	p.t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		p.t.Fatal(err)
	}
}

// Password returns the password of "operator", "app", "prometheus" or an added user. It is also a bearer token.
func (p *Production) Password(user string) string {
	p.t.Helper()

	file := user + ".password"
	if user == "prometheus" {
		file = "prometheus.token"
	}
	return strings.TrimSpace(p.read(file))
}

// AddUser creates a user with permissions such as "take=jobs", and returns its password once all running nodes accept
// it. Calls must not overlap.
func (p *Production) AddUser(user, rights string) string {
	p.t.Helper()

	token := MustRun(p.t, "passwd", "-token", "-rights", rights, p.File("users"), user)
	p.write(p.File(user+".password"), token)

	for _, host := range productionHosts {
		authFile := filepath.Join(p.dir, host, "etc/qserver/users")
		p.write(authFile, p.read("users"))
	}

	for _, node := range p.running() {
		reloads := func() int { return strings.Count(node.Output(), "auth file reloaded") }
		before := reloads()
		node.Signal(syscall.SIGHUP)
		Eventually(p.t, "a reload of "+node.HTTP, func() bool { return reloads() > before })
	}
	return p.Password(user)
}

// URL returns a user's QSERVER_URL for these memcached addresses. The default is all running nodes, followers first.
func (p *Production) URL(user string, addresses ...string) string {
	p.t.Helper()
	if len(addresses) == 0 {
		nodes := append(p.Followers(), p.Leader())
		for _, node := range nodes {
			addresses = append(addresses, node.Addr)
		}
	}

	credentials := url.UserPassword(user, p.Password(user))
	authority := credentials.String() + "@" + strings.Join(addresses, ",")
	if p.plainMemcached {
		return "qserver://" + authority
	}
	return "qservers://" + authority + "?ca=" + p.CA
}
