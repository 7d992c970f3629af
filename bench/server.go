package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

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

// runPeer starts a server other than qserver, such as Redis, and waits until it accepts connections.
func (s *server) runPeer(ctx context.Context, e *env) error {
	host, port, _ := net.SplitHostPort(s.addr)
	baseArgs := s.args(e, host, port, s.data)
	args := slices.Concat(baseArgs, s.secureFlags(), s.flags)
	return s.exec(ctx, e, programs[s.protocol].path, args, s.accepts)
}

// accepts reports whether the server accepts connections.
func (s *server) accepts() bool {
	conn, err := net.Dial("tcp", s.addr)
	if err != nil {
		return false
	}

	conn.Close()
	return true
}

// launch starts a server on its data directory, and waits until it is ready.
func (s *server) launch(ctx context.Context, e *env) (err error) {
	if err := s.choosePorts(); err != nil {
		return err
	}

	if !s.isQserver {
		return s.runPeer(ctx, e)
	}

	probePath := "/readyz"
	if slices.Contains(s.flags, "-mhost") { // A slave's readiness depends on its master.
		probePath = "/healthz"
	}

	isReady := func() bool {
		_, err := s.http(ctx, "GET", probePath)
		return err == nil
	}
	return s.exec(ctx, e, s.binary, s.commandLine(), isReady)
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
	logFile := filepath.Join(e.dir, filepath.Base(path)+".log")
	s.proc, err = e.startServer(ctx, logFile, path, args...)
	if err != nil {
		return fmt.Errorf("start %s: %w", s.name, err)
	}

	if err := s.proc.await(ctx, ready); err != nil {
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

// stopOne stops this node's process, if it was started here, and then removes its data directory.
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
	const maxAttempts = 1000
	for range maxAttempts {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return "", err
		}
		listener.Close()

		address := listener.Addr().String()
		if _, issued := issuedPorts.LoadOrStore(address, true); !issued {
			return address, nil
		}
	}
	return "", errors.New("no unused port was found")
}
