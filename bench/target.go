package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"qserver/bench/client"
)

// A target is a server that can be measured: one to start, or one that is running.
type target struct {
	name             string
	protocol         string // "rabbitmq", or a name that client.Dial accepts
	isQserver        bool   // it is a qserver that bench starts
	cache            bool   // it keeps each message under a key of its own
	overwritesOneKey bool   // each connection overwrites one key, which is a cache's best case
	blocksByDefault  bool   // a get on an empty queue waits for 10 s unless told otherwise
	clustered        bool   // clusterSize of them form a cluster
	keepsPorts       bool   // it listens at the same addresses after a restart
	binary           string // path of qserver; empty for the run's default build
	maxUnacked       int    // the value of -prefetch; 0 in a scenario without that flag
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

// can reports whether the server supports an operation: set, take, lease, chain, prefetch, noreply or meta.
func (t target) can(operation string) bool {
	if operation == "set" {
		return true
	}

	operationsByProtocol := map[string]string{
		"queue":     "take lease chain prefetch noreply meta",
		"rabbitmq":  "take prefetch",
		"kestrel":   "take chain",
		"memcached": "take noreply meta",
		"tycoon":    "take noreply",
	}
	operations, listed := operationsByProtocol[t.protocol]
	if !listed && operation == "take" {
		return true // All other protocols support just set and take.
	}
	return strings.Contains(operations, operation)
}

// supports reports whether the server may take part in a scenario, which can have conditions of its own.
func (t target) supports(scenario string) bool {
	switch {
	case t.secure, t.viaFollower:
		return scenario == "scale" || scenario == "flow" || scenario == "pipeline"
	case t.isRedis() && t.clustered:
		return scenario == "scale" || scenario == "flow" || scenario == "commit"
	case t.protocol == "rabbitmq":
		return scenario == "scale" || scenario == "flow"
	}
	return true
}

// prefetch returns how many messages the server pushes to a consumer in advance.
func (t target) prefetch() int64 {
	if t.protocol == "rabbitmq" {
		return int64(cmp.Or(t.maxUnacked, client.Prefetch))
	}
	return 0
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
			t.name = beforePrefix + t.name
			t.binary = e.before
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

// isQueue reports whether t is a message queue, rather than a cache.
func isQueue(t target) bool { return !t.cache }

func isSingleQserver(t target) bool { return t.isQserver && !t.clustered }

// isSingleManaged reports whether t is a single server process that bench starts itself.
func isSingleManaged(t target) bool { return t.externalSpec == "" && !t.clustered }

// Suffixes of a word of -servers, in this order.
const (
	idleSuffix     = "+idle"
	tlsSuffix      = "+tls"
	followerSuffix = "+follower"
)

// parseServer reads one word of -servers: [3x]KIND[/SETTING][+idle][+tls][+follower]. Examples are "memcached",
// "redis/always" and "3xqserver/enqueue+tls".
func parseServer(word string) (t target, err error) {
	rest, clustered := strings.CutPrefix(word, clusterPrefix)
	rest, viaFollower := strings.CutSuffix(rest, followerSuffix)
	rest, secure := strings.CutSuffix(rest, tlsSuffix)
	kind, setting, _ := strings.Cut(rest, "/")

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
		setting, hasIdleTimeout := strings.CutSuffix(setting, idleSuffix)
		t = target{
			protocol:        "queue",
			isQserver:       true,
			blocksByDefault: kind == "tycoon",
			flags:           []string{"-sync", setting},
		}
		if hasIdleTimeout {
			t.flags = append(t.flags, "-idle-timeout", "1h")
		}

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
		return t.clustered || !t.viaFollower // Only a cluster has followers.
	case t.viaFollower:
		return false
	case t.secure:
		return t.isRedis() && !t.clustered
	case t.clustered:
		durableRedis := t.isRedis() && setting == "always"
		return kind == "rabbitmq" || durableRedis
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

	hasSeparators := hasProtocol && hasAddr
	if !hasSeparators || name == "" || addr == "" {
		return target{}, fmt.Errorf("%q is not of the form name=protocol@addr", value)
	}

	protocols := client.Protocols()
	if !slices.Contains(protocols, protocol) {
		return target{}, fmt.Errorf("no protocol %q: use one of %s", protocol, strings.Join(protocols, ", "))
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

const serversUsage = `what to start and measure, comma separated:
qserver/MODE with a mode of -sync; tycoon/MODE (qserver by Kyoto Tycoon's command line, where a get may wait 10 s);
memcached (sets overwrite one key a connection), memcached/each (a key for each message);
beanstalkd/each, /50ms (any interval), /never, /default (no log); redis/always, /everysec, /no, /default (snapshots only);
valkey/SETTING (as for redis); jetstream/always, /default, /INTERVAL; rabbitmq/quorum;
3xqserver/MODE, 3xrabbitmq/quorum, 3xredis/always, 3xvalkey/always
(a cluster of three, where each message is on two disks before it is answered);
qserver/MODE+idle (with -idle-timeout);
NAME+tls (TLS and a login: qserver, 3xqserver, redis, valkey); 3xqserver/MODE+follower, 3xqserver/MODE+tls+follower;
peers: all that are installed, each beside a qserver with the same fsync guarantee`
