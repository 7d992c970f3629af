//go:build e2e

package system

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
	"qserver/storage"
	"qserver/storage/offline"
)

// divergedFile makes a file as qserver rejoin does, with a message in each of the queues. The records of a lease and a journal entry follow.
func divergedFile(t *testing.T, queues ...string) string {
	t.Helper()
	dir := t.TempDir()
	s, err := storage.Open(dir, storage.Options{LogSegments: 4})
	if err != nil {
		t.Fatal(err)
	}
	c := s.NewSession()
	for _, name := range queues {
		if _, err := c.Enqueue([]byte(name), storage.PutRequest{Body: []byte("hello"), Flags: 7, Priority: storage.DefaultPriority}); err != nil {
			t.Fatal(err)
		}
	}
	if err := c.Commit(); err != nil {
		t.Fatal(err)
	}
	if _, ok, err := c.Reserve([]byte(queues[0]), storage.ReserveOptions{Lease: time.Hour}); !ok {
		t.Fatalf("no lease: %v", err)
	}
	if err := errors.Join(s.AddToJournal("marks", 1, storage.JournalEntry{Key: "1", Value: []byte("{}")}), s.SaveLeases()); err != nil {
		t.Fatal(err)
	}
	c.Close()
	end, history, names := s.Position(), s.History(), s.QueueNames()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "own-records")
	if err := offline.ExportDiverged(dir, path, history, 0, end, names); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestPutForgedName shows that a queue's name in a file runs no command at the server, and that nothing is put back beside it.
func TestPutForgedName(t *testing.T) {
	t.Parallel()
	n := harness.StartNode(t, "-allow-flush-all")
	harness.MustDial(t, n.Addr).Do("set precious 0 0 1\r\nx\r\n", "STORED")
	for _, name := range []string{"q 0 0 1\r\nx\r\nflush_all\r\nset q", "q/pri=1", strings.Repeat("q", 251)} {
		path := divergedFile(t, "mail", name)
		if out, err := harness.Run(t, "ulog", path, "-put", n.Addr); cli.ExitCode(err) != cli.ExitNotDone || !strings.Contains(harness.ErrText(err), "nothing was enqueued") {
			t.Errorf("%.40q: got %q, %v, want that it is refused", name, out, err)
		}
	}
	if precious, mail := n.Stat("precious_items"), n.Stat("mail_items"); precious != 1 || mail != -1 {
		t.Errorf("%d messages in precious and %d in mail, want 1 and no such queue", precious, mail)
	}
}

// TestPutNames shows that names which mean more on the wire arrive as they are.
func TestPutNames(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		options string
		names   []string
	}{{"on", []string{"mail", "{mail}", "mail|#|"}}, {"off", []string{"mail", "{mail}", "a/b"}}} {
		n := harness.StartNode(t, "-key-options", tt.options)
		harness.MustRun(t, "ulog", divergedFile(t, tt.names...), "-put", n.Addr)
		for _, name := range tt.names {
			if got := n.Stat(name + "_items"); got != 1 {
				t.Errorf("-key-options %s: %d messages in %s, want 1", tt.options, got, name)
			}
		}
	}
}

// TestPutLogsIn shows that messages go to a server that asks for a password and speaks TLS.
func TestPutLogsIn(t *testing.T) {
	t.Parallel()
	prod := harness.StartProduction(t)
	s := prod.Follower()
	path := divergedFile(t, "mail")
	put := func(environ ...string) (string, error) {
		return harness.Command{Args: []string{"ulog", path, "-put", s.Addr, "-ca", prod.CA, "-user", "app"}, Env: environ}.Run(t)
	}
	if out, err := put("SERVER_PASSWORD=wrong"); cli.ExitCode(err) != cli.ExitUnavailable || out != "" {
		t.Errorf("with a wrong password: %q, %v", out, err)
	}
	if out, err := put("SERVER_PASSWORD=" + prod.Password("app")); err != nil || out != "1 message enqueued\n" {
		t.Errorf("got %q, %v, want 1 message enqueued", out, err)
	}
}
