package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
)

func TestCommitTables(t *testing.T) {
	e := &env{rounds: 2, linkDelay: time.Millisecond}
	all := []target{{name: "qserver/enqueue"}, {name: "valkey/always"}, {name: "redis/always"}}
	c, err := newCommitTables(e, all)
	if err != nil {
		t.Fatal(err)
	}
	c.add(8, 2*time.Millisecond, [][]rate{{300, 800}, {100, 200}, {100, 200}})
	got := strings.Join(strings.Fields(e.text()), " ")
	for _, want := range []string{"ratio to redis/always", "disk qserver/enqueue valkey/always aim 8 +2ms 3.50 (3.00..4.00) 1.00 (1.00..1.00) 1.6", "8 +2ms 550 150 150 2,667"} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in the report:\n%s", want, e.text())
		}
	}
	if _, err := newCommitTables(&env{against: "mysql"}, all); err == nil {
		t.Error("-against names no server, and there is no error")
	}
}

func TestCommitComparesWithTheLastServer(t *testing.T) {
	var out bytes.Buffer
	err := run(t.Context(), []string{"commit", "-server", os.Args[0], "-servers", "qserver/never,qserver/enqueue", "-fsync-delay", "0", "-local", "3", "-slow", "",
		"-turns", "1", "-seconds", "0.02", "-dir", t.TempDir(), "-idle-check", "0"}, &out, io.Discard)
	if err != nil || !strings.Contains(out.String(), "ratio to qserver/enqueue") {
		t.Errorf("got %v and the report:\n%s", err, &out)
	}
}

func TestFsyncDelay(t *testing.T) {
	testmode.NeedProgram(t, "strace")
	self, _ := os.Executable()
	e := &env{dir: t.TempDir(), binary: self, fsyncDelay: 100 * time.Millisecond}
	if err := e.checkFsyncDelay(); err != nil {
		testmode.Missing(t, "%v", err)
	}
	t.Run("other calls", testOtherCallsAreNotStopped)
	t.Run("freeze", testFreezeUnderStrace)
	fake, err := parseServer("qserver/always")
	if err != nil {
		t.Fatal(err)
	}
	s, err := fake.start(t.Context(), e)
	if err != nil {
		t.Fatal(err)
	}
	defer s.proc.kill()
	c, err := s.dial(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	began := time.Now()
	if err := c.Set([]byte("q"), 0, []byte("body")); err != nil {
		t.Fatal(err)
	}
	if took := time.Since(began); took < e.fsyncDelay {
		t.Errorf("the enqueue took %v, want at least %v", took, e.fsyncDelay)
	}
	if exe, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", s.proc.cmd.Process.Pid)); exe != self || s.proc.cmd.Path != self {
		t.Errorf("the measured process is %s (%v), known as %s; want the server %s", exe, err, s.proc.cmd.Path, self)
	}
	s.proc.kill()
	if s.accepts() {
		t.Error("the server survived its kill")
	}
}

func TestFsyncDelayErrors(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	for want, args := range map[string][]string{
		"needs strace":    {"-fsync-delay", "2ms"},
		"already running": {"-fsync-delay", "2ms", "-target", "mine=queue@127.0.0.1:0"},
		"expected 0, or":  {"-fsync-delay", "-2ms"},
	} {
		err := run(t.Context(), append([]string{"scale", "-dir", t.TempDir(), "-idle-check", "0"}, args...), io.Discard, io.Discard)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error with %q", args, err, want)
		}
	}
}

func TestCommitWithoutADelay(t *testing.T) {
	t.Setenv("PATH", t.TempDir()) // no strace
	for _, c := range []struct {
		args []string
		rows int // in each of the two tables
		err  string
	}{
		{args: []string{"-local", "1", "-slow", ""}, rows: 1},
		{args: []string{"-local", "1", "-slow", "1,2", "-fsync-delay", "0"}, rows: 2},
		{args: []string{"-local", "1", "-slow", "1"}, err: "needs strace"},
		{args: []string{"-local", "", "-slow", "", "-fsync-delay", "0"}, err: "nothing to measure"},
	} {
		var out bytes.Buffer
		err := run(t.Context(), append([]string{"commit", "-server", os.Args[0], "-servers", "qserver/never", "-turns", "1", "-seconds", "0.02", "-dir", t.TempDir(), "-idle-check", "0"},
			c.args...), &out, io.Discard)
		if (err == nil) != (c.err == "") || err != nil && !strings.Contains(err.Error(), c.err) || strings.Count(out.String(), " local ") != 2*c.rows {
			t.Errorf("%q: want %d rows and the error %q, got %v and the report:\n%s", c.args, c.rows, c.err, err, &out)
		}
	}
}
