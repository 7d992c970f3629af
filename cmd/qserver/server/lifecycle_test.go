package server_test

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/debug"
	"runtime/pprof"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"qserver/access"
	"qserver/cmd/qserver/server"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
)

func TestReloadBeforeReady(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "users")
	_, hash := access.NewToken()
	file, err := access.ParseFile(path, nil)
	must(t, err)
	must(t, os.WriteFile(path, file.Set("ann", access.Change{Hash: hash}), 0o600))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var s *server.Server
	s = newServer(t, server.Options{
		OnOpen:  func(int64) (func() error, error) { return s.Reload, s.Reload() },
		OnReady: func(*server.Server) { must(t, s.Reload()); cancel() },
	}, "-auth-file", path)
	must(t, s.Reload())
	must(t, s.Run(ctx))
}

// startCluster waits until three nodes have formed a cluster. It returns them and the first node's flags.
func startCluster(t *testing.T) ([]*servertest.Server, []string) {
	secret := filepath.Join(t.TempDir(), "secret")
	must(t, os.WriteFile(secret, []byte(strings.Repeat("secret", 8)), 0o600))
	peers := []string{harness.FreeAddress(t), harness.FreeAddress(t), harness.FreeAddress(t)}
	flags := func(i int) []string {
		return []string{"-cluster", strings.Join(peers, ","), "-cluster-listen", peers[i], "-cluster-secret-file", secret, "-cluster-timeout", "1s"}
	}
	var nodes []*servertest.Server
	for i := range peers {
		nodes = append(nodes, servertest.Start(t, flags(i)...))
	}
	awaitFormed(t, nodes, "")
	awaitWritable(t, nodes)
	return nodes, flags(0)
}

// awaitFormed waits until every follower has installed its first snapshot, which closes its client connections.
// The login is empty or "user:password@".
func awaitFormed(t *testing.T, nodes []*servertest.Server, login string) {
	t.Helper()
	var processes []*harness.Process
	for _, node := range nodes {
		processes = append(processes, &harness.Process{HTTP: login + node.AdminAddr()})
	}
	harness.AwaitLeader(t, processes...)
}

func awaitWritable(t *testing.T, nodes []*servertest.Server) {
	for _, node := range nodes {
		c := connect(t, node)
		harness.Eventually(t, "a write succeeds", func() bool { return c.Set(job("a")) == nil })
	}
}

func TestStopWhileReplacingDamagedData(t *testing.T) {
	t.Parallel()
	nodes, flags := startCluster(t)
	node := nodes[0]
	node.Stop()
	awaitWritable(t, nodes[1:])
	must(t, os.WriteFile(filepath.Join(node.Dir, "cluster", "identity"), []byte("damaged"), 0o600))
	var ended atomic.Bool
	log := slog.New(slog.NewTextHandler(writerFunc(func(line string) {
		ended.CompareAndSwap(false, strings.Contains(line, "msg=ended"))
	}), nil))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	must(t, newServer(t, server.Options{Log: log}, append(flags, "-data", node.Dir)...).Run(ctx))
	if !ended.Load() {
		t.Error("the shutdown was not logged")
	}
}

func TestRunLeaksNothing(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // finalizers would close leaked files
	conflict := func(flag string, value func(*servertest.Server) string) func(*testing.T) {
		return func(t *testing.T) {
			if newServer(t, server.Options{}, flag, value(servertest.Start(t))).Run(t.Context()) == nil {
				t.Error("the second server started")
			}
		}
	}
	harness.FreeAddress(t) // it keeps a descriptor
	for name, scenario := range map[string]func(*testing.T){
		"slave":            func(t *testing.T) { servertest.Start(t, slaveOf(servertest.Start(t, "-sid", "1"))...) },
		"cluster":          func(t *testing.T) { startCluster(t) },
		"failed fsync":     func(t *testing.T) { failSync(t) },
		"port in use":      conflict("-listen", (*servertest.Server).Addr),
		"HTTP port in use": conflict("-admin", (*servertest.Server).AdminAddr),
		"directory in use": conflict("-data", func(s *servertest.Server) string { return s.Dir }),
	} {
		before := resources(name)
		pprof.Do(t.Context(), pprof.Labels("scenario", name), func(context.Context) { t.Run(name, scenario) })
		for deadline := time.Now().Add(harness.Timeout); ; time.Sleep(100 * time.Millisecond) {
			leaked := slices.DeleteFunc(resources(name), func(r string) bool { return slices.Contains(before, r) })
			if len(leaked) == 0 {
				break
			}
			if time.Now().After(deadline) {
				t.Fatalf("%s leaked:\n%s", name, strings.Join(leaked, "\n"))
			}
		}
	}
}

// resources lists the goroutines that carry a scenario's label and, on Linux, all file descriptors.
func resources(scenario string) (list []string) {
	var profile strings.Builder
	pprof.Lookup("goroutine").WriteTo(&profile, 1)
	for stack := range strings.SplitSeq(profile.String(), "\n\n") {
		if strings.Contains(stack, `"scenario":"`+scenario+`"`) {
			list = append(list, stack)
		}
	}
	descriptors, _ := filepath.Glob("/proc/self/fd/*")
	for _, fd := range descriptors {
		if target, err := os.Readlink(fd); err == nil {
			list = append(list, fd+" "+target)
		}
	}
	return list
}
