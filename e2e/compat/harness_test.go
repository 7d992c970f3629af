//go:build e2e

package compat

import (
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/bradfitz/gomemcache/memcache"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// run runs a command of qserver and returns its output and exit code.
func run(t testing.TB, binary string, args ...string) (string, int) {
	t.Helper()
	out, err := harness.Command{Program: binary, Args: args, Env: []string{"HOME=" + scratch}}.Run(t)
	return out + harness.ErrText(err), cli.ExitCode(err)
}

func mustRun(t *testing.T, binary string, args ...string) string {
	t.Helper()
	out, code := run(t, binary, args...)
	if code != 0 {
		t.Fatalf("qserver %q: exit %d: %s", args, code, out)
	}
	return out
}

func isFree(address string) bool {
	ln, err := net.Listen("tcp", address)
	return err == nil && ln.Close() == nil
}

// server keeps its directory, addresses and flags across restarts.
type server struct {
	*harness.Process
	origin         origin
	batchesAborted bool // the data may lack records, as after a repair, a restore or a failover
}

// origin says where a server's data comes from.
type origin int

const (
	ownData      origin = iota
	fromSnapshot        // copied into the directory; bulk actions have ended
	fromRestore         // written by qserver restore; leases have ended too
)

func newServer(t *testing.T, dir string, flags ...string) *server {
	admin := harness.FreeAddress(t)
	return &server{Process: &harness.Process{T: t, Dir: dir, Addr: harness.FreeAddress(t), HTTP: admin,
		Args: append([]string{"-admin", admin, "-ulim", "1MiB", "-drain", "200ms"}, flags...)}}
}

func (s *server) start(binary string) *server {
	s.T.Helper()
	s.Program, s.Log = []string{binary}, s.T.Output()
	s.Start()
	return s
}

func (s *server) stop(signal syscall.Signal) {
	s.T.Helper()
	switch {
	case !s.Running():
		s.T.Fatalf("the server has exited: %v", s.Cmd.ProcessState)
	case signal == syscall.SIGTERM:
		s.Stop()
	default:
		s.Kill()
	}
}

// talk sends one command of the text protocol and returns the reply.
func (s *server) talk(command string) string { return s.Talk(s.T, command+"\r\nquit\r\n") }

// client uses one connection, as long as only one goroutine calls it.
func (s *server) client() *memcache.Client {
	c := memcache.New(s.Addr)
	c.Timeout = harness.Timeout
	s.T.Cleanup(func() { c.Close() })
	return c
}

// request sends "METHOD PATH [BODY]" to the HTTP port. The status is 0 if there is no response.
func (s *server) request(line string) (status int, body []byte) {
	parts := append(strings.SplitN(line, " ", 3), "")
	r, err := http.NewRequest(parts[0], "http://"+s.HTTP+parts[1], strings.NewReader(parts[2]))
	must(s.T, err)
	r.Close = true
	response, err := (&http.Client{Timeout: harness.Timeout}).Do(r)
	if err == nil {
		defer response.Body.Close()
		body, err = io.ReadAll(response.Body)
	}
	if err != nil {
		return 0, []byte(err.Error())
	}
	return response.StatusCode, body
}

func (s *server) mustRequest(line string) []byte {
	s.T.Helper()
	status, body := s.request(line)
	if status/100 != 2 {
		s.T.Fatalf("%s: %d %s", line, status, body)
	}
	return body
}

// shows checks that a response of the API contains these texts.
func (s *server) shows(path string, texts ...string) {
	s.T.Helper()
	body := string(s.mustRequest("GET /api/v1/" + path))
	for _, text := range texts {
		if !strings.Contains(body, text) {
			s.T.Errorf("%s lacks %s: %s", path, text, body)
		}
	}
}

// tempFile writes a file that only its owner can read and execute, in a directory of its own.
func tempFile(t *testing.T, name, content string) string {
	path := filepath.Join(t.TempDir(), name)
	must(t, os.WriteFile(path, []byte(content), 0o700))
	return path
}
