package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"qserver/bench/client"
)

// A target is a server that can be measured: one to start, or one that is running.
type target struct {
	name             string
	protocol         string // usually a name that client.Dial accepts; see server.dial
	isQserver        bool   // it is a qserver that bench starts
	cache            bool   // it keeps each message under a key of its own
	overwritesOneKey bool   // each connection overwrites one key, which is a cache's best case
	blocksByDefault  bool   // a get on an empty queue waits for 10 s unless told otherwise
	clustered        bool   // clusterSize of them form a cluster
	keepsPorts       bool   // it listens at the same addresses after a restart
	binary           string // path of qserver; empty for the run's default build
	flags            []string
	args             peerArgs
	newData          func() (string, error) // returns an empty data directory; nil: one in the run's directory

	secure      bool         // clients use TLS and log in
	credentials *credentials // set when a secure server starts
	viaFollower bool         // clients connect to a follower instead of the leader

	externalSpec string // the value of -target; empty if bench starts the server
	addr, admin  string // admin is empty if it has no HTTP port
}

// peerArgs returns the command-line arguments of a peer.
type peerArgs func(e *env, host, port, data string) []string

func (t target) String() string { return t.name }

// can reports whether the server supports an operation: set, take, lease, chain, noreply or meta.
func (t target) can(operation string) bool {
	known := map[string]string{"queue": "take lease chain noreply meta", "kestrel": "take chain", "memcached": "take noreply meta",
		"tycoon": "take noreply", "append": "", "baseline": ""}
	operations, ok := known[t.protocol]
	return operation == "set" || (!ok && operation == "take") || strings.Contains(operations, operation)
}

// supports reports whether the server may take part in a scenario, which can have conditions of its own.
func (t target) supports(scenario string) bool {
	switch {
	case t.secure, t.viaFollower:
		return scenario == "scale" || scenario == "flow" || scenario == "pipeline"
	case t.protocol == "baseline":
		return scenario == "scale" || scenario == "commit"
	case t.protocol == "rabbitmq", t.isRedis() && t.clustered:
		return scenario == "scale" || scenario == "flow"
	}
	return true
}

// prefetch returns how many messages the server pushes to a consumer in advance.
func (t target) prefetch() int64 {
	if t.protocol == "rabbitmq" {
		return client.Prefetch
	}
	return 0
}

// A server is a target that is running.
type server struct {
	target
	proc        *process      // nil if it was not started here
	data        string        // data directory, if any
	startupTime time.Duration // duration of the latest startup

	clusterAddr string    // address for traffic within the cluster
	otherNodes  []*server // the cluster's other nodes; set only on the initial leader
	helper      *server   // a process that the nodes need, which is stopped after them and not measured
}

// nodes returns the server and the others of its cluster.
func (s *server) nodes() members { return append(members{s}, s.otherNodes...) }

// totalCPU returns the CPU time of all nodes so far.
func (s *server) totalCPU() (total time.Duration, err error) {
	for _, node := range s.nodes() {
		cpu, err := node.proc.cpu()
		if err != nil {
			return 0, err
		}
		total += cpu
	}
	return total, nil
}

// beforePrefix is the name prefix of servers that run the -before build.
const beforePrefix = "before: "

// targets returns the servers of -target, followed by those of -servers. It leaves out, with a note, those that do not
// support the scenario or that the optional filter rejects. It returns an error if none remains.
func (e *env) targets(filter func(t target) bool) (all []target, err error) {
	found, err := e.namedTargets()
	if err != nil {
		return nil, err
	}

	for _, t := range found {
		if t.protocol == "append" && e.fsyncDelay > 0 {
			e.note("append is left out: it is no server, so -fsync-delay does not apply to it")
			continue
		}
		suitable := t.supports(e.Scenario) && (filter == nil || filter(t))
		if !suitable {
			e.note("%s is left out: it does not support this scenario", t.name)
			continue
		}
		all = append(all, t)
		e.noteProgram(t)
	}

	if len(all) == 0 {
		return nil, errors.New("nothing to measure: -servers and -target name no server for this scenario")
	}
	return all, nil
}

// namedTargets returns the servers of -target and -servers. With -before, each qserver is followed by that build.
func (e *env) namedTargets() ([]target, error) {
	found := slices.Clone(e.externalTargets)
	for _, word := range e.serverWords() {
		t, err := parseServer(word)
		if err != nil {
			return nil, err
		}
		found = append(found, t)
		if t.isQserver && e.before != "" {
			t.name, t.binary = beforePrefix+t.name, e.before
			found = append(found, t)
		}
	}
	return found, nil
}

// serverWords returns the words of -servers, each once. It replaces "peers" with all installed competitors and the
// qservers that they are compared with, which come last.
func (e *env) serverWords() (distinct []string) {
	words := strings.FieldsFunc(e.servers, func(r rune) bool { return r == ',' || r == ' ' })
	if slices.Contains(words, "peers") {
		words = slices.Concat(words, e.installedCompetitors())
	}

	for _, word := range words {
		if word != "peers" && !slices.Contains(distinct, word) {
			distinct = append(distinct, word)
		}
	}
	return distinct
}

func isQueue(t target) bool         { return !t.cache && t.protocol != "append" }
func isSingleQserver(t target) bool { return t.isQserver && !t.clustered }
func isSingleManaged(t target) bool {
	return t.externalSpec == "" && t.protocol != "append" && !t.clustered
}

// Suffixes of a word of -servers, in this order.
const (
	tlsSuffix      = "+tls"
	followerSuffix = "+follower"
)

// parseServer reads one word of -servers: [3x]KIND[/SETTING][+tls][+follower]. Examples are "memcached", "redis/always"
// and "3xqserver/enqueue+tls".
func parseServer(word string) (t target, err error) {
	one, clustered := strings.CutPrefix(word, clusterPrefix)
	one, viaFollower := strings.CutSuffix(one, followerSuffix)
	one, secure := strings.CutSuffix(one, tlsSuffix)
	kind, setting, _ := strings.Cut(one, "/")

	t, known := parseServerKind(kind, setting)
	t.name = word
	t.clustered = clustered
	t.secure = secure
	t.viaFollower = viaFollower

	if !known || !t.supportsModifiers(kind, setting) {
		return t, fmt.Errorf("no server %q: -help lists the known ones", word)
	}
	return t, nil
}

// parseServerKind returns the target for the two halves of a name such as "qserver/always", and whether both are known.
func parseServerKind(kind, setting string) (t target, known bool) {
	// "tycoon" is a qserver too, started with Kyoto Tycoon's command line.
	if kind == "qserver" || kind == "tycoon" {
		t = target{protocol: "queue", isQserver: true, blocksByDefault: kind == "tycoon", flags: []string{"-sync", setting}}

		// The caller has removed the valid modifiers, such as "+tls".
		hasUnknownModifier := strings.Contains(setting, "+")
		known = setting != "" && !hasUnknownModifier
		return t, known
	}

	t, known = parseCompetitor(kind, setting)
	t.protocol = kind
	return t, known
}

// supportsModifiers reports whether a kind of server can run with t's combination of 3x, +tls and +follower.
func (t target) supportsModifiers(kind, setting string) bool {
	switch {
	case kind == "qserver":
		return t.clustered || !t.viaFollower
	case t.viaFollower:
		return false
	case t.secure:
		return t.isRedis() && !t.clustered
	case t.clustered:
		return kind == "jetstream" || kind == "rabbitmq" || (t.isRedis() && setting == "always")
	}
	return true
}

const targetUsage = `measure a running server too, as name=protocol@addr[+http-addr]; may be repeated. Protocols: queue (set enqueues,
get takes, delete acks), memcached, tycoon (Kyoto Tycoon's plug-in), kestrel (Kestrel, Darner, Siberite), beanstalkd,
redis, valkey, jetstream`

// parseTarget parses a value of -target, which describes a server that is already running. The form is
// NAME=PROTOCOL@ADDRESS[+ADMIN_ADDRESS], as in "mine=queue@127.0.0.1:11211".
func parseTarget(value string) (target, error) {
	name, rest, hasProtocol := strings.Cut(value, "=")
	protocol, addr, hasAddr := strings.Cut(rest, "@")
	addr, admin, _ := strings.Cut(addr, "+")
	if !hasProtocol || !hasAddr || name == "" || addr == "" {
		return target{}, fmt.Errorf("%q is not of the form name=protocol@addr", value)
	}
	if !slices.Contains(client.Protocols(), protocol) {
		return target{}, fmt.Errorf("no protocol %q: use one of %s", protocol, strings.Join(client.Protocols(), ", "))
	}

	cache := protocol == "memcached"
	return target{
		name:             name,
		protocol:         protocol,
		cache:            cache,
		overwritesOneKey: cache,
		blocksByDefault:  protocol == "tycoon",
		externalSpec:     value,
		addr:             addr,
		admin:            admin,
	}, nil
}

// start starts the server on an empty data directory and waits until it is ready. flags apply only to qserver. A
// target that is already running is returned as it is.
func (t target) start(ctx context.Context, e *env, flags ...string) (s *server, err error) {
	if t.secure && t.credentials == nil {
		if t.credentials, err = t.newCredentials(ctx, e); err != nil {
			return nil, err
		}
	}

	s = &server{target: t}
	switch {
	case t.externalSpec != "":
		return s, nil
	case t.protocol == "rabbitmq":
		return t.startRabbitMQ(ctx, e)
	case t.clustered && t.isRedis():
		return t.startWithReplicas(ctx, e)
	case t.clustered:
		return t.startCluster(ctx, e, flags...)
	}
	return s, s.startSingle(ctx, e, flags)
}

// startSingle creates the data directory of one node, and starts it. flags apply only to qserver.
func (s *server) startSingle(ctx context.Context, e *env, flags []string) (err error) {
	if s.data, err = s.emptyDataDir(e); err != nil {
		return err
	}
	if s.protocol == "append" {
		return nil // It is only a file, with no process to start.
	}

	if s.isQserver {
		if s.binary == "" {
			if s.binary, err = e.qserver(ctx); err != nil {
				return err
			}
		}
		s.flags = slices.Concat(s.flags, strings.Fields(e.serverFlags), flags)
	}
	return s.launch(ctx, e)
}

// emptyDataDir creates a data directory with t.newData, or else in the run's directory.
func (t target) emptyDataDir(e *env) (string, error) {
	if t.newData != nil {
		return t.newData()
	}
	return os.MkdirTemp(e.dir, "data-")
}

// runPeer starts a peer on its data directory.
func (s *server) runPeer(ctx context.Context, e *env) error {
	host, port, _ := net.SplitHostPort(s.addr)
	return s.exec(ctx, e, programs[s.protocol].path, slices.Concat(s.args(e, host, port, s.data), s.secureFlags(), s.flags), s.accepts)
}

// accepts reports whether the server accepts connections.
func (s *server) accepts() bool {
	conn, err := net.Dial("tcp", s.addr)
	if err == nil {
		conn.Close()
	}
	return err == nil
}

// launch starts a server on its data directory, and waits until it is ready.
func (s *server) launch(ctx context.Context, e *env) (err error) {
	if err := s.choosePorts(); err != nil {
		return err
	}
	if s.protocol == "baseline" {
		return s.startBaseline(ctx, e)
	}
	if !s.isQserver {
		return s.runPeer(ctx, e)
	}
	ready := "/readyz"
	if slices.Contains(s.flags, "-mhost") { // A slave's readiness depends on its master.
		ready = "/healthz"
	}
	return s.exec(ctx, e, s.binary, s.commandLine(), func() bool {
		_, err := s.http(ctx, "GET", ready)
		return err == nil
	})
}

// commandLine returns the arguments of a qserver.
func (s *server) commandLine() []string {
	args := []string{"-listen", s.addr, "-admin", s.admin, "-data", s.data}
	if s.blocksByDefault { // Gets block by default when qserver is started as a drop-in for Kyoto Tycoon.
		args = s.kyotoTycoonArgs()
	}
	return slices.Concat(args, s.secureFlags(), s.flags)
}

// kyotoTycoonArgs returns the server's addresses and data directory in the syntax of Kyoto Tycoon's command line.
func (s *server) kyotoTycoonArgs() []string {
	host, port, _ := net.SplitHostPort(s.addr)
	_, adminPort, _ := net.SplitHostPort(s.admin)
	return []string{
		"-host", host, "-port", adminPort,
		"-plsv", "ktplugservmemc.so", // the plug-in for the memcached protocol
		"-plex", fmt.Sprintf("host=%s#port=%s#opts=fq", host, port), // its options: f for flags, q for queues
		s.data + "#ktopts=p", // a persistent database
	}
}

// choosePorts assigns free addresses, unless the server has run before and keepsPorts is set.
func (s *server) choosePorts() (err error) {
	hasRun := s.proc != nil
	if s.keepsPorts && hasRun {
		return nil
	}

	if s.addr, err = s.freeAddress(); err != nil {
		return err
	}
	if s.isQserver {
		s.admin, err = s.freeAddress()
	}
	return err
}

// freeAddress returns a loopback address to listen at. A port that must stay free during a restart is chosen outside
// the system's ephemeral range, and differs from that of s.addr.
func (s *server) freeAddress() (string, error) {
	if s.keepsPorts {
		return nonEphemeralPort([]string{s.addr})
	}
	return freePort()
}

// exec starts the server's program and waits until it is ready.
func (s *server) exec(ctx context.Context, e *env, path string, args []string, ready func() bool) (err error) {
	began := time.Now()
	log := filepath.Join(e.dir, filepath.Base(path)+".log")
	if s.proc, err = e.startServer(ctx, log, path, args...); err == nil {
		err = s.proc.await(ctx, ready)
	}
	if err != nil {
		return fmt.Errorf("start %s: %w", s.name, err)
	}
	s.startupTime = time.Since(began)
	return nil
}

// restart stops the server, with SIGKILL if kill is set and otherwise with SIGTERM, and starts it on the same data.
func (s *server) restart(ctx context.Context, e *env, kill bool) error {
	if kill {
		s.proc.kill()
	} else if err := s.proc.stop(); err != nil {
		return err
	}
	return s.launch(ctx, e)
}

// stop shuts down the server and the rest of its cluster, and removes their data.
func (s *server) stop() error {
	err := inParallel(s.nodes(), (*server).stopOne)
	if s.helper != nil {
		err = errors.Join(err, s.helper.stopOne())
	}
	return err
}

func (s *server) stopOne() error {
	if s.data != "" {
		defer os.RemoveAll(s.data)
	}
	if s.proc == nil {
		return nil
	}
	if s.protocol == "rabbitmq" { // its data is discarded, so a clean shutdown would only take time
		s.proc.kill()
		return nil
	}
	return s.proc.stop()
}

// issuedPorts holds the results of freePort. The system may offer a port again before its server has bound it.
var issuedPorts sync.Map

// freePort returns a loopback address that was free a moment ago, and never the same one twice.
func freePort() (string, error) {
	for range 1000 {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return "", err
		}
		ln.Close()
		if _, issued := issuedPorts.LoadOrStore(ln.Addr().String(), true); !issued {
			return ln.Addr().String(), nil
		}
	}
	return "", errors.New("no unused port was found")
}

const serversUsage = `what to start and measure, comma separated:
qserver/MODE with a mode of -sync; tycoon/MODE (qserver by Kyoto Tycoon's command line, where a get may wait 10 s);
memcached (sets overwrite one key a connection), memcached/each (a key for each message);
beanstalkd/each, /50ms (any interval), /never, /default (no log); redis/always, /everysec, /no, /default (snapshots only);
valkey/SETTING (as for redis); jetstream/always, /default, /INTERVAL; rabbitmq/quorum;
append (appends and syncs the same bytes, without a server); baseline (a server that only appends, syncs and replies);
3xqserver/MODE, 3xjetstream/SETTING, 3xrabbitmq/quorum, 3xredis/always, 3xvalkey/always
(a cluster of three, where each message is on two disks before it is answered);
NAME+tls (TLS and a login: qserver, 3xqserver, redis, valkey); 3xqserver/MODE+follower, 3xqserver/MODE+tls+follower;
peers: all that are installed, each beside a qserver with the same fsync guarantee`

// programs maps each peer's protocol to its executable, its version flag, and a note on how bench uses it.
var programs = map[string]struct{ path, version, about string }{
	"memcached":  {"memcached", "-V", "has 4 GiB and two threads, so that it evicts nothing"},
	"beanstalkd": {"beanstalkd", "-v", "put, then reserve and delete"},
	"redis":      {"redis-server", "--version", "LPUSH, then LMOVE into a list of the connection's own, and LREM from there"},
	"valkey":     {"valkey-server", "--version", "the same commands as for Redis"},
	"rabbitmq":   {"rabbitmq-server", "", fmt.Sprintf("quorum queues, publisher confirms, a prefetch of %d, and acks that have no response", client.Prefetch)},
	"jetstream":  {"nats-server", "--version", "a work queue in a file; fetch of one message, and an ack that is answered"},
}

// installedCompetitors expands "peers" in -servers: it returns each installed competitor after the qserver that it is
// compared with. That qserver is listed even if its competitor is missing, and the result can contain duplicates.
func (e *env) installedCompetitors() (serverNames []string) {
	for _, p := range pairs {
		// Clusters, TLS and memcached's variant with a key for each message run only if they are named explicitly.
		isCluster := strings.HasPrefix(p.ours, clusterPrefix)
		usesTLS := strings.HasSuffix(p.ours, tlsSuffix)
		if isCluster || usesTLS || p.theirs == "memcached/each" {
			continue
		}
		serverNames = append(serverNames, p.ours)

		kind, setting, _ := strings.Cut(p.theirs, "/")
		needsProgram := kind != "append" // That one is no server: bench itself appends to a file.
		if _, err := exec.LookPath(programs[kind].path); needsProgram && err != nil {
			e.note("%s %s is left out: %v", kind, setting, err)
			continue
		}
		serverNames = append(serverNames, p.theirs)
	}
	return serverNames
}

// noteProgram adds a peer's version and usage note to the report.
func (e *env) noteProgram(t target) {
	p, ok := programs[t.protocol]
	if !ok || t.externalSpec != "" || p.version == "" { // RabbitMQ reports its version once it runs
		return
	}
	e.notePeer(peerVersion(t.protocol) + ": " + p.about)
}

// peerVersion returns the version that a peer's program prints, or "" if it is not installed.
func peerVersion(protocol string) string {
	out, _ := exec.Command(programs[protocol].path, programs[protocol].version).Output()
	version, _, _ := strings.Cut(strings.TrimSpace(string(out)), "\n")
	version, _, _ = strings.Cut(version, " sha=") // Drop Redis's build details.
	return version
}

// parseCompetitor returns the target for a server other than qserver, given the two halves of a name such as
// "redis/always" or "beanstalkd/50ms". The setting usually says when the server fsyncs. ok is false if the kind or
// setting is unknown.
func parseCompetitor(kind, setting string) (t target, ok bool) {
	interval, err := time.ParseDuration(setting)
	isInterval := err == nil && interval > 0

	switch kind {
	case "append", "baseline":
		// These are built into bench, and only append to a file and fsync it: directly, or behind a minimal server.
		ok = setting == ""
	case "memcached":
		// It has no queues or disk. Each connection overwrites one key or, with "each", uses a key for each message.
		t.cache = true
		t.overwritesOneKey = setting == ""
		ok = setting == "" || setting == "each"
		t.args = memcachedArgs
	case "beanstalkd":
		ok = isInterval || setting == "each" || setting == "never" || setting == "default"
		t.args = beanstalkdArgs(setting, interval)
	case "rabbitmq":
		ok = setting == "quorum"
	case "redis", "valkey":
		ok = slices.Contains([]string{"always", "everysec", "no", "default"}, setting)
		t.args = redisArgs(setting)
	case "jetstream":
		ok = isInterval || setting == "always" || setting == "default"
		t.args = jetStreamArgs(setting)
	}
	return t, ok
}

func memcachedArgs(e *env, host, port, _ string) []string {
	args := []string{"-l", host, "-p", port, "-m", "4096", "-t", "2", "-c", "16384", "-U", "0"}
	if u, err := user.Current(); err == nil && u.Uid == "0" {
		args = append(args, "-u", u.Username) // it refuses to run as root unless told to
	}
	if e.largeBodies {
		args = append(args, "-I", "256m")
	}
	return args
}

// beanstalkdArgs returns a function that builds beanstalkd's command line. syncMode is "default" for no log at all, or
// "never" for a log without fsyncs. In any other mode, it fsyncs once per interval, or after each job if that is 0.
func beanstalkdArgs(syncMode string, interval time.Duration) peerArgs {
	const (
		maxJobBytes  = 256 << 20
		logFileBytes = 512 << 20 // A job must fit into one file.
	)
	fsyncFlag := fmt.Sprintf("-f%d", interval.Milliseconds())
	if syncMode == "never" {
		fsyncFlag = "-F"
	}

	return func(e *env, host, port, logDir string) []string {
		if syncMode == "default" {
			return []string{"-l", host, "-p", port}
		}
		args := []string{"-l", host, "-p", port, "-b", logDir, "-z", fmt.Sprint(maxJobBytes), fsyncFlag}
		if e.largeBodies {
			args = append(args, "-s", fmt.Sprint(logFileBytes))
		}
		return args
	}
}

func redisArgs(setting string) peerArgs {
	return func(_ *env, host, port, data string) []string {
		if setting == "default" {
			return []string{"--bind", host, "--port", port, "--dir", data}
		}
		return []string{"--bind", host, "--port", port, "--dir", data, "--save", "", "--appendonly", "yes",
			"--appendfsync", setting, "--maxclients", "16000", "--loglevel", "warning"}
	}
}

// jetStreamArgs returns a function that also writes the configuration file.
func jetStreamArgs(setting string) peerArgs {
	return func(_ *env, host, port, data string) []string {
		sync := ""
		if setting != "default" {
			sync = ", sync_interval: " + setting
		}
		config := fmt.Sprintf("listen: \"%s:%s\"\nmax_payload: 64MB\nmax_pending: 256MB\njetstream { store_dir: %q%s }\n", host, port, data, sync)
		path := filepath.Join(data, "nats.conf")
		os.WriteFile(path, []byte(config), 0o600) // If this fails, the server reports it at startup.
		return []string{"-c", path}
	}
}
