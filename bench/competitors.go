package main

import (
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// programs maps each peer's protocol to its executable, its version flag, and a note on how bench uses it.
var programs = map[string]struct{ path, version, about string }{
	"memcached":  {"memcached", "-V", "has 4 GiB and two threads, so that it evicts nothing"},
	"beanstalkd": {"beanstalkd", "-v", "put, then reserve and delete"},
	"redis":      {"redis-server", "--version", "LPUSH, then LMOVE into a list of the connection's own, and LREM from there"},
	"valkey":     {"valkey-server", "--version", "the same commands as for Redis"},
	"rabbitmq":   {"rabbitmq-server", "", "quorum queues, publisher confirms, acks that have no response"},
	"jetstream":  {"nats-server", "--version", "a work queue in a file; fetch of one message, and an ack that is answered"},
}

// installedCompetitors expands "peers" in -servers: it returns each installed competitor after the qserver that it is
// compared with. That qserver is listed even if its competitor is missing, and the result can contain duplicates.
func (e *env) installedCompetitors() (serverNames []string) {
	for _, pair := range pairs {
		// Clusters, TLS and memcached's variant with a key for each message run only if they are named explicitly.
		isCluster := strings.HasPrefix(pair.ours, clusterPrefix)
		usesTLS := strings.HasSuffix(pair.ours, tlsSuffix)
		if isCluster || usesTLS || pair.theirs == "memcached/each" {
			continue
		}
		serverNames = append(serverNames, pair.ours)

		kind, setting, _ := strings.Cut(pair.theirs, "/")
		if _, err := exec.LookPath(programs[kind].path); err != nil {
			e.note("%s %s is left out: %v", kind, setting, err)
			continue
		}
		serverNames = append(serverNames, pair.theirs)
	}
	return serverNames
}

// noteProgram adds a peer's version and usage note to the report.
func (e *env) noteProgram(t target) {
	program, ok := programs[t.protocol]
	if !ok || t.externalSpec != "" {
		return // not a competitor that bench starts
	}
	if program.version == "" {
		return // RabbitMQ has no version flag. It reports its version once it runs.
	}

	e.notePeer(peerVersion(t.protocol) + ": " + program.about)
}

// peerVersion returns the version that a peer's program prints, or "" if it is not installed.
func peerVersion(protocol string) string {
	program := programs[protocol]
	out, _ := exec.Command(program.path, program.version).Output()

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
	case "memcached":
		// It has no queues or disk. Each connection overwrites one key or, with "each", uses a key for each message.
		t.cache = true
		t.overwritesOneKey = setting == ""
		ok = setting == "" || setting == "each"
		t.args = memcachedArgs
	case "beanstalkd":
		ok = isInterval || slices.Contains([]string{"each", "never", "default"}, setting)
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

// memcachedArgs returns the command-line arguments with which bench starts memcached.
func memcachedArgs(e *env, host, port, _ string) []string {
	args := []string{
		"-l", host,
		"-p", port,
		"-m", "4096", // MiB of memory, so that it evicts nothing
		"-t", "2", // threads
		"-c", "16384", // connection limit
		"-U", "0", // no UDP
	}

	account, err := user.Current()
	isRoot := err == nil && account.Uid == "0"
	if isRoot {
		args = append(args, "-u", account.Username) // it refuses to run as root unless told to
	}
	if e.largeBodies {
		args = append(args, "-I", "256m") // maximum item size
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

// redisArgs returns a function that builds the command line of Redis or Valkey. setting is the fsync policy of the
// append-only file, such as "always", or "default" to keep the server's own persistence settings.
func redisArgs(setting string) peerArgs {
	return func(_ *env, host, port, dataDir string) []string {
		if setting == "default" {
			return []string{"--bind", host, "--port", port, "--dir", dataDir}
		}

		return []string{
			"--bind", host, "--port", port, "--dir", dataDir,
			"--save", "", // no snapshots
			"--appendonly", "yes",
			"--appendfsync", setting,
			"--maxclients", "16000",
			"--loglevel", "warning",
		}
	}
}

// jetStreamArgs returns a function that writes a configuration file for NATS JetStream, and returns the arguments that
// load it. setting is the sync_interval, or "default" to leave it unset.
func jetStreamArgs(setting string) peerArgs {
	return func(_ *env, host, port, dataDir string) []string {
		syncOption := ""
		if setting != "default" {
			syncOption = ", sync_interval: " + setting
		}
		const configFormat = "listen: \"%s:%s\"\nmax_payload: 64MB\nmax_pending: 256MB\njetstream { store_dir: %q%s }\n"
		config := fmt.Sprintf(configFormat, host, port, dataDir, syncOption)

		path := filepath.Join(dataDir, "nats.conf")
		os.WriteFile(path, []byte(config), 0o600) // If this fails, the server reports it at startup.
		return []string{"-c", path}
	}
}
