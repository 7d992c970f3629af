//go:build e2e

package clients

import (
	"bytes"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"

	"qserver/e2e/support/harness"
)

// A get whose response was lost leaves the worker with two leases. It must ack the one that it ran, even on a new connection.
func TestRubyWorkerAfterResentGet(t *testing.T) {
	t.Parallel()
	ruby := harness.Need(t, "ruby", "-e", "", "ruby")
	s, file := harness.StartNode(t, "-admin", harness.FreeAddress(t)), filepath.Join(t.TempDir(), "done")
	s.EnqueueJob(t, "unseen now -")
	s.EnqueueJob(t, "long wait "+file)
	w := startWorker(t, s, filepath.Join(t.TempDir(), "log"), []string{ruby, "../../scripts/clients/worker.rb", "jobs", "testdata/handler.rb"},
		"LEASE=600", "SERVER="+lossyProxy(t, s.Addr, "unseen"))
	w.wantLines(t, "long")
	s.Stop()
	s.Start()
	waitCounts(t, s, "jobs", counts{reserved: 2})
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	waitCounts(t, s, "jobs", counts{reserved: 1})
}

// lossyProxy returns the address of a proxy that disconnects instead of forwarding a response that contains text.
func lossyProxy(t *testing.T, target, text string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	relay := func(client net.Conn) {
		defer client.Close()
		server, err := net.Dial("tcp", target)
		if err != nil {
			return
		}
		go func() {
			defer server.Close()
			io.Copy(server, client)
		}()
		for b := make([]byte, 4096); ; {
			n, err := server.Read(b)
			if err != nil || bytes.Contains(b[:n], []byte(text)) {
				return
			}
			client.Write(b[:n])
		}
	}
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go relay(c)
		}
	}()
	return l.Addr().String()
}
