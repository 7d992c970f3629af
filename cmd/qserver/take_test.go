package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// proxyTo returns a reverse proxy whose requests count as local. Others get a challenge that is valid only on its own connection,
// and a Transport drops a connection after a stall of 50 ms.
func proxyTo(t *testing.T, address string) *httputil.ReverseProxy {
	transport := new(http.Transport) // every httptest.Server closes the default one's idle connections when it ends
	t.Cleanup(transport.CloseIdleConnections)
	return &httputil.ReverseProxy{Transport: transport, Rewrite: func(r *httputil.ProxyRequest) { // Rewrite adds no X-Forwarded-For
		r.SetURL(&url.URL{Scheme: "http", Host: address})
	}}
}

// startCountedServer starts a server behind a proxy, which calls onRequest with the last part of each request's path.
// It returns the proxy's address.
func startCountedServer(t *testing.T, onRequest func(endpoint string)) (*harness.Process, string) {
	server := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
	forward := proxyTo(t, server.HTTP)
	forward.ModifyResponse = func(response *http.Response) error {
		if response.StatusCode != http.StatusMethodNotAllowed { // the check of the release precedes the first request
			onRequest(path.Base(response.Request.URL.Path))
		}
		return nil
	}
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// Otherwise the response closes the request's body, and a late read of that would cut a long response short.
		http.NewResponseController(w).EnableFullDuplex()
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(proxy.Close)
	return server, proxy.Listener.Addr().String()
}

// numberedLines returns the lines from first up to, but not including, end. Each has 100 bytes.
func numberedLines(first, end int) string {
	var lines strings.Builder
	for i := first; i < end; i++ {
		fmt.Fprintf(&lines, "%099d\n", i)
	}
	return lines.String()
}

func TestTakeOfLargeBody(t *testing.T) {
	t.Parallel()
	server := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
	body := strings.Repeat("\x01", 9<<20) // 66 MiB as JSON
	server.PipeTo(t, body, "put", "q")

	if got, err := server.Run(t, "take", "q", "-raw"); err != nil || got != body {
		t.Errorf("got %d bytes (%v), want %d", len(got), err, len(body))
	}
}

func TestTakeIntoFile(t *testing.T) {
	t.Parallel()
	var requests atomic.Int64
	var interruptAtAck atomic.Pointer[os.Process]
	server, proxy := startCountedServer(t, func(endpoint string) {
		requests.Add(1)
		if process := interruptAtAck.Load(); process != nil && endpoint == "ack" {
			process.Signal(syscall.SIGTERM)
		}
	})

	// take runs script on a queue of that many jobs. Whatever happens, each job must be printed or ready, and not both.
	take := func(queue string, jobs int, script string, interrupt bool) (printed int, stderr string) {
		server.PipeTo(t, numberedLines(0, jobs), "put", queue, "-lines")
		requests.Store(0)

		file := filepath.Join(t.TempDir(), "out")
		cmd := exec.Command("sh", "-c", "read start; "+script, harness.Binary(t), queue, file)
		var errors bytes.Buffer
		cmd.Env, cmd.Stderr = append(harness.Environ(), "QSERVER_ADMIN="+proxy), &errors
		start, _ := cmd.StdinPipe()
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		if interrupt {
			interruptAtAck.Store(cmd.Process)
		}
		start.Close()
		cmd.Wait()

		output, _ := os.ReadFile(file)
		printed = bytes.Count(output, []byte("\n"))
		if !bytes.HasPrefix(output, []byte(numberedLines(0, printed))) {
			t.Errorf("%s: printed %.300q, want the jobs in order", queue, output)
		}

		var next apitypes.TakenMessage
		err := json.Unmarshal([]byte(server.MustRun(t, "take", queue, "-json")), &next)
		if err != nil || next.Body+"\n" != numberedLines(printed, printed+1) || next.Deliveries != 0 {
			t.Errorf("%s: after %d jobs, the next is %+v (%v), want it with no attempt used", queue, printed, next, err)
		}
		if state := server.State(t, queue); int(state.Ready) != jobs-printed-1 {
			t.Errorf("%s: after %d of %d jobs, the queue is %+v, want the others ready", queue, printed+1, jobs, state)
		}
		return printed, errors.String()
	}

	printed, stderr := take("file", 1200, `exec "$0" take "$1" -n 1100 >"$2"`, false /* interrupt */)
	if printed != 1100 || requests.Load() != 4 {
		t.Errorf("a file got %d jobs in %d requests (%q), want 1100 in 4", printed, requests.Load(), stderr)
	}

	printed, stderr = take("pipe", 10, `"$0" take "$1" -n 5 | cat >"$2"`, false /* interrupt */)
	if printed != 5 || requests.Load() != 10 {
		t.Errorf("a pipe got %d jobs in %d requests (%q), want 5, one at a time", printed, requests.Load(), stderr)
	}

	printed, stderr = take("full", 100, `ulimit -f 2; exec "$0" take "$1" -n 100 >"$2"`, false /* interrupt */)
	if printed == 0 || !strings.Contains(stderr, "was not acked") {
		t.Errorf("a full file got %d jobs and %q, want some jobs and an error", printed, stderr)
	}

	printed, stderr = take("stopped", 5000, `exec "$0" take "$1" -n 4999 >"$2"`, true /* interrupt */)
	if want := fmt.Sprintf("interrupted after %d messages", printed); !strings.Contains(stderr, want) {
		t.Errorf("after a signal, got %q, want %q", stderr, want)
	}
}
