//go:build e2e

package system

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"testing/fstest"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// TestContainerMemoryLimit runs a server in a private mount namespace, whose /proc describes a mock cgroup.
func TestContainerMemoryLimit(t *testing.T) {
	testmode.NeedProgram(t, "unshare")
	const (
		v1, v2 = "cgroup cgroup rw,memory", "cgroup2 cgroup2 rw"
		fitted = "using -memory 24MiB -body-memory 24MiB -max-item-size 13MiB"
	)
	for name, c := range map[string]struct{ mount, member, file, limit, want string }{
		"v1":           {v1, "4:memory:/pod/app", "pod/app/memory.limit_in_bytes", "134217728", fitted},
		"v1 unlimited": {v1, "4:memory:/pod/app", "pod/app/memory.limit_in_bytes", "9223372036854771712", "memory=64MiB"},
		"v2":           {v2, "0::/pod/app", "pod/app/memory.max", "134217728", fitted},
		"v2 parent":    {v2, "0::/pod/app", "pod/memory.max", "134217728", fitted},
		"v2 unlimited": {v2, "0::/pod/app", "pod/app/memory.max", "max", "memory=64MiB"},
		"v2 malformed": {v2, "0::/pod/app", "pod/app/memory.max", "lots", "container memory limit is unknown"},
	} {
		t.Run(name, func(t *testing.T) {
			proc := t.TempDir()
			if err := os.CopyFS(proc, fstest.MapFS{
				"self/mountinfo":              {Data: []byte("30 20 0:25 / /proc/cgroup rw - " + c.mount + "\n")},
				"self/cgroup":                 {Data: []byte(c.member + "\n")},
				"cgroup/pod/app/cgroup.procs": {},
				"cgroup/" + c.file:            {Data: []byte(c.limit + "\n")},
			}); err != nil {
				t.Fatal(err)
			}
			enter := []string{"unshare", "-rm", "sh", "-c", `mount -n --bind "$0" /proc && exec "$@"`, proc}
			if out, err := exec.Command(enter[0], append(enter[1:], harness.Binary(t), "version")...).CombinedOutput(); err != nil {
				testmode.Missing(t, "cannot run in a mount namespace: %v: %s", err, out)
			}
			s := &harness.Process{T: t, Program: append(enter, harness.Binary(t)), Dir: t.TempDir(), Addr: harness.AnyPort}
			s.Start()
			if !strings.Contains(s.Output(), c.want) {
				t.Errorf("the log lacks %q:\n%s", c.want, s.Output())
			}
			if c.want != fitted {
				return
			}
			s.Stop()
			s.Args = []string{"-memory", "256MiB"}
			s.Start()
			if line, _ := s.Line("lower -memory from 256MiB"); !strings.Contains(line, "level=WARN") {
				t.Errorf("the log lacks a warning:\n%s", s.Output())
			}
		})
	}
}
