//go:build e2e

package clients

import (
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// plainWorker is the worker that the README's first lines suggest. It gets a job, runs it, sends a plain delete only
// after a success, and pauses after a miss. The programs in testdata/plain read these variables:
//
//	PORT, QUEUE  where the jobs are
//	THREADS      how many loops share the library's client
//	WORK_PORT    where to run a job: the worker sends its body as a line, and reads "ok" if it has succeeded;
//	             after a miss, it sends an empty line, and the end of that connection ends its pause
//	PASSWORD     if set, that of the user app
//	CA           if set, the worker uses TLS
//	TIMEOUT      seconds that replace the timeout of a library that is exact, resends requests or shares connections
//	MAX_JOBS     unless 0, the PHP worker exits after this many attempts
//	DRAIN        if set, the PHP worker exits after its first miss
type plainWorker struct {
	name               string
	command            []string
	processes, threads int
	access             access
	proxy              string // "twemproxy", "HAProxy" or ""

	// shared is set if several jobs can be in progress on one connection or pool, outside a batch. The server can
	// then mistake whose job an ack is for.
	shared bool

	// exact is set if the worker must see neither a repeat nor a false miss: it runs one job at a time, and its library
	// does not time out on a busy machine.
	exact bool
}

// loops returns how many jobs the worker's processes and threads run at once.
func (w plainWorker) loops() int { return max(w.processes, 1) * max(w.threads, 1) }

// access is the way in which a worker reaches the secure cluster.
type access int

const (
	withLogin  access = iota // on the port of qserver init -plain-memcached
	withTLS                  // and a login
	withTunnel               // which logs in, because the worker cannot
)

// plainWorkers returns a worker for each library of docs/clients.md, and the usual ways to run several jobs at once.
func plainWorkers(t testing.TB) []plainWorker {
	t.Helper()
	testmode.NeedProgram(t, "nutcracker")
	testmode.NeedProgram(t, "haproxy")

	phpProgram := harness.Need(t, "PHP Memcache (php-memcache on Debian)", "-r", `exit(class_exists("Memcache") ? 0 : 1);`, harness.NeedSASL(t, harness.NeedPHP(t)))
	php := func(args ...string) []string {
		return append([]string{phpProgram, "testdata/plain/worker.php"}, args...)
	}
	python := func(library string) []string {
		return []string{harness.NeedPython(t, library), "testdata/plain/worker.py", library}
	}
	node := func(library string) []string {
		return append(harness.NeedNode(t, library), "testdata/plain/worker.js", library)
	}
	perl := func(module string) []string {
		return []string{harness.Need(t, module+" for Perl", "-e", "use "+module, "perl"), "testdata/plain/worker.pl", module}
	}
	ruby := []string{harness.Need(t, "Dalli (ruby-dalli on Debian)", "-e", `require "dalli"`, "ruby"), "testdata/plain/worker.rb"}

	goWorker := filepath.Join(t.TempDir(), "worker")
	if err := harness.RunIn(".", []string{"go", "build", "-buildvcs=false", "-o", goWorker, "./testdata/plain/go"}); err != nil {
		t.Fatal(err)
	}

	threaded := []plainWorker{
		{name: "pymemcache", command: python("pymemcache"), access: withTLS, exact: true},
		{name: "pylibmc", command: python("pylibmc")},
		{name: "python-memcached", command: python("python-memcached")},
		{name: "gomemcache", command: []string{goWorker}, access: withTunnel, exact: true},
		{name: "node memcached", command: node("memcached"), access: withTunnel},
		{name: "memjs", command: node("memjs")},
		{name: "Dalli", command: ruby, access: withTLS, exact: true},
	}
	if testmode.Full() {
		java := append(compileJava(t, "testdata/plain/Worker.java"), "Worker")
		threaded = append(threaded, plainWorker{name: "spymemcached", command: java})
	}
	workers := slices.Concat([]plainWorker{
		{name: "PHP Memcached", command: php("Memcached"), exact: true},
		{name: "PHP Memcached binary", command: php("binary"), exact: true},
		{name: "PHP Memcache", command: php("Memcache")},
		{name: "Cache::Memcached::Fast", command: perl("Cache::Memcached::Fast")},
		{name: "Cache::Memcached", command: perl("Cache::Memcached")},
		{name: "Memcached::libmemcached", command: perl("Memcached::libmemcached")},
	}, threaded, []plainWorker{
		{name: "4 PHP processes", command: php("Memcached"), processes: 4, exact: true},
		{name: "4 PHP processes behind HAProxy", command: php("binary"), processes: 4, proxy: "HAProxy"},
		{name: "PHP with batch=8", command: php("Memcached", "batch")},
		{name: "PHP with a prefetch", command: php("Memcached", "prefetch"), shared: true},
		{name: "4 PHP processes behind twemproxy", command: php("Memcached"), processes: 4, proxy: "twemproxy", access: withTunnel, shared: true},
	})

	for _, w := range threaded {
		w.shared = w.name != "python-memcached" // which gives each thread a connection
		w.name += " in 8 threads"
		w.threads = 8
		w.exact = false
		workers = append(workers, w)
	}
	return workers
}

// plainSetup is a single server, or the secure cluster through a follower.
type plainSetup string

const (
	singleServer  plainSetup = "single"
	secureCluster plainSetup = "cluster"
)

// setups returns the set-ups in which the worker runs. The manual's configuration of HAProxy is for a cluster.
func (w plainWorker) setups() []plainSetup {
	if w.proxy == "HAProxy" {
		return []plainSetup{secureCluster}
	}
	return []plainSetup{singleServer, secureCluster}
}

// plainServers provides the servers of one build. Each run has its own single server, but the clusters are shared.
type plainServers struct {
	program       string
	tls, plain    *harness.Process // a follower of each cluster
	queuesCreated int
	mu            sync.Mutex
}

// startPlainServers starts the clusters that these set-ups need.
func startPlainServers(t testing.TB, program string, setups ...plainSetup) *plainServers {
	t.Helper()
	servers := &plainServers{program: program}
	if !slices.Contains(setups, secureCluster) {
		return servers
	}

	startFollower := func(initFlags ...string) *harness.Process {
		production := harness.NewProductionOf(t, program, initFlags...)
		production.Start()
		return production.Follower()
	}
	servers.tls = startFollower()
	servers.plain = startFollower("-plain-memcached")
	return servers
}

// plainRoute leads a worker to a new queue.
type plainRoute struct {
	server    *harness.Process
	queue     string
	variables []string // for the worker
	stopProxy func()   // closes the connections that outlive the worker
}

// route prepares a queue for one run of a worker, with the proxies on the way to it.
func (s *plainServers) route(t testing.TB, w plainWorker, setup plainSetup) plainRoute {
	t.Helper()
	s.mu.Lock()
	s.queuesCreated++
	route := plainRoute{queue: fmt.Sprint("mail", s.queuesCreated), stopProxy: func() {}}
	s.mu.Unlock()

	switch {
	case setup == singleServer:
		route.server = harness.StartProgram(t, s.program)
	case w.access == withTLS:
		route.server = s.tls
		route.variables = []string{"CA=" + s.tls.Production.CA}
	default:
		route.server = s.plain
	}

	address := route.server.Addr
	if setup == secureCluster {
		password := route.server.Production.Password("app")
		if w.access == withTunnel {
			address = startLoginTunnel(t, address, "app "+password)
		} else {
			route.variables = append(route.variables, "PASSWORD="+password)
		}
	}

	switch w.proxy {
	case "twemproxy":
		backend := &harness.Process{Addr: address}
		proxy := startTwemproxy(t, backend, backend)
		address = proxy.address()
		route.stopProxy = proxy.stop
	case "HAProxy":
		address = startHAProxy(t, "haproxy", route.server.Production, nil).front.Addr
		harness.WaitListening(t, address)
	}

	route.variables = append(route.variables, "PORT="+harness.PortOf(address), "QUEUE="+route.queue,
		fmt.Sprint("TIMEOUT=", clientTimeout.Seconds()))
	return route
}

// startLoginTunnel returns an address at which each connection gets its own connection to target, already logged in.
func startLoginTunnel(t testing.TB, target, login string) string {
	t.Helper()

	return serveConnections(t, func(client net.Conn) {
		conn, err := net.Dial("tcp", target)
		if err != nil {
			return
		}
		defer conn.Close()

		server := harness.NewConn(conn)
		fmt.Fprintf(conn, "set login 0 0 %d\r\n%s\r\n", len(login), login)
		if reply, _ := server.Line(); reply != "STORED" {
			return
		}

		go func() {
			io.Copy(conn, client)
			conn.Close()
		}()
		io.Copy(client, conn)
	})
}

// serveConnections listens until the end of the test, and returns its address. It closes each connection after serve.
func serveConnections(t testing.TB, serve func(net.Conn)) string {
	t.Helper()
	listener, err := net.Listen("tcp", harness.AnyPort)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })

	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}

			go func() {
				defer conn.Close()
				serve(conn)
			}()
		}
	}()
	return listener.Addr().String()
}
