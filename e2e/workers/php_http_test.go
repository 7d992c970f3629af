//go:build e2e

package workers

import (
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// The client with which Laravel and Symfony list messages.
func TestPHPHTTPPort(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca, users := harness.NewAuthority(t, dir, "ca"), filepath.Join(dir, "users")
	cert, key := ca.Issue(t, dir, "server", 2)
	harness.WriteAccounts(t, users, "ann", "p@ss:word")
	harness.PipeTo(t, "producer\n", "passwd", "-rights", "put=*", users, "bob")
	plain := harness.StartProgram(t, harness.Binary(t))
	secure := &harness.Process{T: t, Program: []string{harness.Binary(t)}, Dir: t.TempDir(), Addr: harness.FreeAddress(t),
		Args: []string{"-auth-file", users, "-tls-cert", cert, "-tls-key", key, "-tls-ports", "both"}}
	secure.Start()
	t.Cleanup(secure.Stop)
	slave := harness.StartProgram(t, harness.Binary(t), "-sid", "2", "-mhost", "127.0.0.1", "-mport", plain.HTTPPort())
	cmd := phpCommand(t, "http_test.php", plain.Addr, plain.HTTP, secure.Addr, secure.HTTP, ca.File, harness.FreeAddress(t), startOddProxy(t), slave.HTTP)
	if out := phpRun(t, cmd, 0); out != "" {
		t.Error(out)
	}
}

// startOddProxy returns the address of a server that lists one message, in the manner that the path starts with.
func startOddProxy(t *testing.T) string {
	const start, end = `{"messages":[{"id":1,"state":"ready",`, `"deliveries":0,"size":1,"body_base64":"YQ=="}]}`
	const ok = "HTTP/1.1 200 OK\r\n"
	raw := map[string]string{
		"unframed":     ok + "\r\n" + start + end,
		"chunked-cut":  ok + "Transfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n",
		"length-cut":   ok + "Content-Length: 100\r\n\r\n" + start,
		"unframed-cut": ok + "\r\n" + start + `"deliveries":0,"size":100000,"body_base64":""}]}`, // also as the body
		"stall":        ok + "\r\n" + start,
	}
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch manner := strings.Split(r.URL.Path, "/")[1]; manner {
		case "chunked":
			io.WriteString(w, start)
			w.(http.Flusher).Flush()
			io.WriteString(w, end)
		case "redirect":
			http.Redirect(w, r, "/chunked", http.StatusTemporaryRedirect)
		default:
			conn, _, err := w.(http.Hijacker).Hijack()
			if err != nil {
				t.Error(err)
				return
			}
			defer conn.Close()
			io.WriteString(conn, raw[manner])
			if manner == "stall" {
				io.Copy(io.Discard, conn)
			}
		}
	}))
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}
