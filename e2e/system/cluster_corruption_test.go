//go:build e2e

package system

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
	"qserver/storage/checkpoint"
	"qserver/storage/datadir"
)

// TestClusterDamage damages files of followers that are off. The others have the same messages, so each starts again, and follows with a copy.
func TestClusterDamage(t *testing.T) {
	t.Parallel()
	c := startMembers(t, append(calm, "-ulim", "1MiB")...)
	var lines strings.Builder
	for i := range 3000 {
		fmt.Fprintln(&lines, i+1)
	}
	harness.PipeTo(t, lines.String(), "put", "jobs", "-lines", "-admin", c.leader().admin)
	c.work(clusterProducers, 4)

	const someBytes, allBytes = 8192, 1 << 30
	const afterMetaPages = 2 * 16384
	for _, tt := range []struct {
		files string
		at    int
		size  int
		copy  bool // it needs one; false: the file itself has what replaces the damaged part
	}{
		{"tree", 0, someBytes, false},
		{"tree", afterMetaPages, allBytes, true}, // any single page may be free, because each checkpoint moves the root
		{"ulog/*.ulog", 5000, someBytes, true},
		{"cluster/log/*.ulog", 5000, someBytes, true},
		{"cluster/votes", 0, someBytes, true},
		{"cluster/identity", 20, someBytes, true},
		{"cluster/snapshot", 20, someBytes, true},
	} {
		if !testmode.Full() && tt.files != "tree" {
			continue
		}

		m := c.followers()[0]
		for range 2 { // its logs are new after a copy, and must reach beyond the damage
			c.works(100)
			c.follows(m)
		}
		m.Kill()
		if tt.files == "ulog/*.ulog" && replayOffset(t, m.Dir) >= int64(tt.at+tt.size) {
			tt.copy = false // a light load, as on a slow machine, has let a checkpoint move those records to the tree
		}

		files, err := filepath.Glob(filepath.Join(m.Dir, tt.files))
		if err != nil || len(files) == 0 {
			t.Fatalf("no file %s: %v", tt.files, err)
		}
		for _, path := range files {
			b, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			for i := tt.at; i < min(tt.at+tt.size, len(b)); i++ {
				b[i] ^= 0x55
			}
			if err := os.WriteFile(path, b, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		m.start()
		if tt.files == "cluster/log/*.ulog" { // damage at its end looks like a truncation, which is a fault until the kept data is gone
			kept, _ := filepath.Glob(filepath.Join(m.Dir, "diverged-*"))
			for _, path := range kept {
				noError(t, os.RemoveAll(path))
			}
		}
		c.follows(m)
		if strings.Contains(m.Output(), "truncated the torn tail of the update log") {
			continue // its damaged part was not synced yet: the cluster's log has the same records
		}
		if tt.copy != strings.Contains(m.Output(), "this server's data is unusable: fetching a snapshot") {
			t.Errorf("with %s damaged at %d it got a copy: %v, want %v:\n%s", tt.files, tt.at, !tt.copy, tt.copy, m.Output())
		}
	}
	c.works(50)
	c.verify()
}

// replayOffset returns the offset in a segment of the update log at which a stopped server will start to read.
func replayOffset(t *testing.T, dir string) int64 {
	file, err := checkpoint.Open(datadir.TreePath(dir), slog.New(slog.DiscardHandler))
	noError(t, err)
	defer file.Close()
	return file.Base().Place.Offset
}
