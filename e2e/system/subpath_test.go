//go:build e2e

package system

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// The proxy decodes and normalizes paths, as nginx does under a sub-path.
func TestCommandsThroughNormalizingProxy(t *testing.T) {
	t.Parallel()
	users := filepath.Join(t.TempDir(), "users")
	token := strings.TrimSpace(harness.MustRun(t, "passwd", "-token", users, "bot"))
	n := harness.StartNode(t, "-admin", harness.FreeAddress(t), "-auth-file", users, "-key-options", "off", "-sync", "never")
	proxy := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		u := r.Out.URL
		u.Scheme, u.Host = "http", n.HTTP
		u.Path, u.RawPath = strings.TrimPrefix(path.Clean(u.Path), "/ops"), ""
		r.Out.Header.Set("X-Forwarded-Prefix", "/ops")
	}})
	defer proxy.Close()
	prints := func(count int, text string, args ...string) {
		t.Helper()
		out, err := harness.Command{Args: args, Env: []string{"QSERVER_ADMIN=" + proxy.URL + "/ops/", "QSERVER_TOKEN=" + token}}.Run(t)
		if got := strings.Count(out, text); err != nil || got != count {
			t.Errorf("%q: got %q %d times, %v, want %d times", args, text, got, err, count)
		}
	}

	harness.MustRun(t, "put", "mail", "keep", "-admin", n.HTTP)
	for _, name := range []string{"mail/", "/mail", "mail/delay=60", ".", ".."} {
		harness.PipeTo(t, strings.Repeat("a\n", 150), "put", name, "-lines", "-admin", n.HTTP)
		prints(150, "\n", "peek", name, "-n", "0", "-json")
		prints(1, "150 ready", "queue", name)
		prints(1, "30s", "set", name, "lease=30s")
		prints(1, "150 messages", "purge", name, "-yes")
	}
	prints(1, "keep", "take", "mail")

	const queues = 1001 // more than one page
	c, err := net.Dial("tcp", n.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	fmt.Fprintf(c, "set auth 0 0 %d\r\nbot %s\r\n", len("bot ")+len(token), token)
	for i := range queues {
		fmt.Fprintf(c, "set tenant%d 0 0 1\r\na\r\n", i)
	}
	if _, err := io.CopyN(io.Discard, c, int64((1+queues)*len("STORED\r\n"))); err != nil {
		t.Fatal(err)
	}
	prints(queues, "\ntenant", "queues")
	prints(100, "\ntenant", "status") // the most urgent
}

func TestCommandsThroughSubPath(t *testing.T) {
	t.Parallel()
	users := filepath.Join(t.TempDir(), "users")
	token := strings.TrimSpace(harness.MustRun(t, "passwd", "-token", users, "bot"))
	n := harness.StartNode(t, "-admin", harness.FreeAddress(t), "-auth-file", users)
	sites := http.NewServeMux()
	sites.Handle("127.0.0.1/ops/q/", http.StripPrefix("/ops/q", httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: n.HTTP})))
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Set("X-Forwarded-Prefix", "/ops/q")
		sites.ServeHTTP(w, r)
	}))
	defer proxy.Close()
	harness.PipeTo(t, strings.Repeat("a\n", 250), "put", "-admin", n.HTTP, "a%b", "-lines")

	environ := []string{"QSERVER_ADMIN=" + proxy.URL + "/ops/q/", "QSERVER_TOKEN=" + token}
	out, err := harness.Command{Args: []string{"peek", "a%b", "-n", "0", "-json"}, Env: environ}.Run(t)
	if got := strings.Count(out, "\n"); err != nil || got != 250 {
		t.Errorf("got %d messages, %v, want the 250 of all three pages", got, err)
	}
	if _, err := harness.Run(t, "queues", "-admin", proxy.URL+"/ops/q"); !strings.Contains(harness.ErrText(err), "requires a login") {
		t.Errorf("without a token: got %v", err)
	}
}
