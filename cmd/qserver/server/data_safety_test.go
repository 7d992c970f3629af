package server_test

import (
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/client"
	"qserver/cmd/qserver/maintenance"
	"qserver/cmd/qserver/server"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
	"qserver/storage/datadir"
	"qserver/storage/offline"
)

func TestFailedStartKeepsRole(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer taken.Close()
	for name, tt := range map[string]struct {
		options server.Options
		flags   []string
	}{
		"port":     {flags: []string{"-listen", taken.Addr().String()}},
		"socket":   {flags: []string{"-socket", "missing/socket"}},
		"pid file": {options: server.Options{OnOpen: func(int64) (func() error, error) { return nil, errors.New("no pid file") }}},
	} {
		t.Run(name, func(t *testing.T) {
			old := servertest.Start(t)
			old.Stop()
			hasRole := func() bool {
				_, err := os.Stat(datadir.RolePath(old.Dir))
				return err == nil
			}
			must(t, os.WriteFile(datadir.RolePath(old.Dir), []byte(`{"command_line":"former:1978","follows":""}`), 0o600))
			if newServer(t, tt.options, append(tt.flags, "-data", old.Dir)...).Run(t.Context()) == nil {
				t.Fatal("the server started")
			}
			if !hasRole() {
				t.Error("a failed start has removed the role file")
			}
			servertest.Start(t, "-data", old.Dir).Stop()
			if hasRole() {
				t.Error("a successful start has kept the role file")
			}
		})
	}
}

// awaitText waits until an endpoint's response contains a text.
func awaitText(t *testing.T, s *servertest.Server, path, want string) {
	t.Helper()
	web := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	harness.Eventually(t, path+" says "+want, func() bool {
		response, err := web.Get("http://" + s.AdminAddr() + path)
		must(t, err)
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		must(t, err)
		return strings.Contains(string(body), want)
	})
}

func runCommand(t *testing.T, name string, args ...string) {
	t.Helper()
	all := slices.Concat(client.Commands(), maintenance.Commands())
	command := all[slices.IndexFunc(all, func(c cli.Command) bool { return c.Name == name })]
	must(t, command.Run(t.Context(), args, nil, io.Discard, io.Discard))
}

func TestBacklogOfRemovedDirectoryCanBeSaved(t *testing.T) {
	t.Parallel()
	for name, pattern := range map[string]string{"directory": "", "tree": "tree", "segments": "ulog/*"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := servertest.Start(t)
			c := connect(t, s)
			bodies := slices.Repeat([]string{strings.Repeat("x", 400_000)}, 4) // more than the first segment holds
			for _, body := range bodies {
				must(t, c.Set(job(body)))
			}
			paths, err := filepath.Glob(filepath.Join(s.Dir, pattern))
			must(t, err)
			for _, path := range paths {
				harness.Eventually(t, "the files are removed", func() bool { return os.RemoveAll(path) == nil }) // the server may be adding one
			}
			awaitText(t, s, "/readyz", "removed")
			awaitText(t, s, "/api/v1/summary", "qserver backup")
			if connect(t, s).Set(job("lost")) == nil {
				t.Error("an enqueue was confirmed")
			}
			consume(t, c, bodies[0])
			file, dir := filepath.Join(t.TempDir(), "backup"), filepath.Join(t.TempDir(), "restored")
			runCommand(t, "backup", file, "-admin", s.AdminAddr())
			runCommand(t, "restore", file, dir)
			consume(t, connect(t, servertest.Start(t, "-data", dir)), bodies[1:]...)
		})
	}
}

func TestSlaveWithRemovedFilesConfirmsNothing(t *testing.T) {
	t.Parallel()
	master := servertest.Start(t, "-sid", "1")
	slave := servertest.Start(t, slaveOf(master)...)
	tree := datadir.TreePath(slave.Dir)
	must(t, os.Rename(tree, tree+".moved"))
	awaitText(t, slave, "/api/v1/summary", "qserver backup")
	must(t, connect(t, master).Set(job("a")))
	awaitText(t, slave, "/api/v1/replication", "removed")
	must(t, os.Rename(tree+".moved", tree))
	awaitText(t, slave, "/api/v1/queues", "jobs")
}

func TestSlaveOfEmptyMasterIsToldToPromote(t *testing.T) {
	t.Parallel()
	master := servertest.Start(t, "-sid", "1")
	must(t, connect(t, master).Set(job("only copy")))
	slave := servertest.Start(t, slaveOf(master)...)
	awaitText(t, slave, "/api/v1/queues", "jobs")
	slave.Stop()
	slave = servertest.Start(t, append(slaveOf(servertest.Start(t, "-sid", "1")), "-data", slave.Dir)...)
	awaitText(t, slave, "/api/v1/replication", "qserver promote -force")
	awaitText(t, slave, "/api/v1/summary", "only copy")
	runCommand(t, "promote", "-force", "-admin", slave.AdminAddr())
	consume(t, connect(t, slave), "only copy")
}

func TestFailedStartDoesNotPromoteSlave(t *testing.T) {
	t.Parallel()
	master := servertest.Start(t, "-sid", "1")
	must(t, connect(t, master).Set(job("a")))
	slave := servertest.Start(t, slaveOf(master)...)
	awaitText(t, slave, "/api/v1/queues", "jobs")
	slave.Stop()
	state := func() offline.State {
		st, err := offline.ReadState(slave.Dir, master.AdminAddr(), nil)
		must(t, err)
		return st
	}
	before := state()
	if newServer(t, server.Options{}, "-data", slave.Dir, "-listen", master.AdminAddr()).Run(t.Context()) == nil {
		t.Fatal("the server started")
	}
	if after := state(); after.Position != before.Position {
		t.Fatalf("a failed start changed %+v to %+v", before, after)
	}
	promoted := servertest.Start(t, "-data", slave.Dir)
	consume(t, connect(t, promoted), "a")
	promoted.Stop()
	if after := state(); len(after.Epochs) == 0 || after.Epochs[0].LSN != before.Position.LSN+1 {
		t.Errorf("a successful start changed %+v to %+v, want a new epoch", before, after)
	}
}

func TestMasterReportsThatItRefusesASlave(t *testing.T) {
	t.Parallel()
	master := servertest.Start(t, "-sid", "1")
	slave := servertest.Start(t, slaveOf(master)...)
	awaitText(t, slave, "/api/v1/replication", `"following"`)
	slave.Stop()
	alone := servertest.Start(t, "-data", slave.Dir)
	must(t, connect(t, alone).Set(job("only copy")))
	alone.Stop()
	servertest.Start(t, append(slaveOf(master), "-data", slave.Dir)...)
	awaitText(t, master, "/api/v1/summary", "that this master lacks")
	wantOutput(t, master, "status", "lag unknown; .*that this master lacks.*qserver rejoin")
}
