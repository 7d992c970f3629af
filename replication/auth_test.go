package replication_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/testmode"
	"qserver/replication"
	"qserver/storage/datadir"
)

// handler is the node's HTTP port: everything needs a proof.
func (n *node) handler() http.Handler {
	n.t.Helper()
	n.out.DataDir, n.out.Token = n.dir, replication.NewToken()
	if err := replication.WriteToken(n.dir, n.out.Token); err != nil {
		n.t.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.Handle(replication.Path, n.out.Handler())
	mux.HandleFunc("POST /change", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "changed") })
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if n.out.Authorize(w, r) {
			mux.ServeHTTP(w, r)
		}
	})
}

// serveHTTP serves the node's slaves over HTTP.
func (n *node) serveHTTP() *httptest.Server {
	n.t.Helper()
	web := httptest.NewUnstartedServer(n.handler())
	web.Config.ConnContext = replication.ConnContext
	listener, err := n.out.Encrypt(web.Listener)
	if err != nil {
		n.t.Fatal(err)
	}
	web.Listener = listener
	web.Start()
	n.t.Cleanup(web.Close)
	return web
}

const testSecret = "0123456789abcdef"

// TestWhoGetsACopy: a slave needs the master's secret, or on its machine its token, and doesn't follow a server that knows neither.
func TestWhoGetsACopy(t *testing.T) {
	m, s := pair(t, quick())
	m.out.Secret = []byte(testSecret)
	address := m.serveHTTP().Listener.Addr().String()
	token := filepath.Join(m.dir, datadir.TokenName)
	impostor := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") == "" {
			w.Header().Set("WWW-Authenticate", `Digest realm="qserver", nonce="1", qop="auth", algorithm=SHA-256`)
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	defer impostor.Close()
	careless := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Authentication-Info", `rspauth="1"`)
		w.WriteHeader(http.StatusSwitchingProtocols)
	}))
	defer careless.Close()
	for _, tt := range []struct {
		name, address, secret string
		mode                  os.FileMode // of the token
		want                  string      // in the error; "": it follows
	}{
		{"the secret", address, testSecret, 0o600, ""},
		{"the token", address, "", 0o600, ""},
		{"another secret", address, "0123456789abcdeX", 0o600, "the secrets do not match"},
		{"a token that others can read", address, "", 0o644, "is readable by other users"},
		{"an impostor", impostor.Listener.Addr().String(), testSecret, 0o600, "does not know the secret"},
		{"an impostor that asks for nothing", careless.Listener.Addr().String(), testSecret, 0o600, "did not request authentication"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if err := os.Chmod(token, tt.mode); err != nil {
				t.Fatal(err)
			}
			s.attach(s.store) // a new Slave, without the status of the previous case
			s.in.Address, s.in.Secret, s.in.Dial = tt.address, []byte(tt.secret), nil
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			ended := make(chan error, 1)
			go func() { ended <- replication.Once(s.in, ctx) }()
			if tt.want == "" {
				waitFor(t, "it follows", func() bool { return s.in.Status().State == replication.StateFollowing })
				cancel()
				<-ended
			} else if err := <-ended; err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("got %v, want %s", err, tt.want)
			}
		})
	}
}

// TestProofHoldsOnce sends a proof that was good again: over the same connection, over another, and to another server that has the
// same passwords. None takes it.
func TestProofHoldsOnce(t *testing.T) {
	m, other := newNode(t, 1, quick()).lead(), newNode(t, 2, quick()).lead()
	m.out.Secret, other.out.Secret = []byte(testSecret), []byte(testSecret)
	server, another := m.serveHTTP().Listener.Addr().String(), other.serveHTTP().Listener.Addr().String()

	other.out.Token = m.out.Token

	// A relay that listens in.
	relay, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer relay.Close()
	heard := make(chan string, 1)
	go func() {
		client, err := relay.Accept()
		if err != nil {
			return
		}
		defer client.Close()
		conn, err := net.Dial("tcp", server)
		if err != nil {
			return
		}
		defer conn.Close()
		go io.Copy(client, conn)
		var sent strings.Builder
		io.Copy(io.MultiWriter(conn, &sent), client)
		heard <- sent.String()
	}()
	c := replication.Client{Address: relay.Addr().String()} // with the token, so that the relay can read
	if status, body, err := c.Ask(t.Context(), http.MethodPost, "/change", []byte("what"), 100); status != http.StatusOK || string(body) != "changed" || err != nil {
		t.Fatalf("got %d %q %v", status, body, err)
	}
	_, proven, _ := strings.Cut(<-heard, "\r\n\r\nwhat") // the first request has no proof
	if !strings.Contains(proven, "Authorization: Digest ") || !strings.HasSuffix(proven, "\r\n\r\nwhat") {
		t.Fatalf("heard %q", proven)
	}
	for _, address := range []string{server, another} {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		r := bufio.NewReader(conn)
		for range 2 { // the server has given the connection a number then
			io.WriteString(conn, proven)
			answer, err := http.ReadResponse(r, nil)
			if err != nil {
				t.Fatal(err)
			}
			io.Copy(io.Discard, answer.Body)
			if answer.StatusCode != http.StatusUnauthorized {
				t.Errorf("a proof that was used before is answered %s", answer.Status)
			}
		}
	}
}

// TestProofIsForItsRequest changes each part of a good proof. The log tells of those that are wrong, once for all.
func TestProofIsForItsRequest(t *testing.T) {
	m := newNode(t, 1, quick()).lead()
	var log bytes.Buffer
	m.out.Secret, m.out.Log = []byte(testSecret), slog.New(slog.NewTextHandler(&log, nil))
	h := m.handler()
	ask := func(ctx context.Context, method, uri, proof string) *httptest.ResponseRecorder {
		r, w := httptest.NewRequestWithContext(ctx, method, uri, nil), httptest.NewRecorder()
		r.Header.Set("Authorization", proof)
		h.ServeHTTP(w, r)
		return w
	}
	for _, tt := range []struct{ name, method, uri, old, new string }{
		{"as it is", "POST", "/change", "", ""},
		{"another method", "PUT", "/change", "", ""},
		{"another address", "POST", "/change?force=true", "", ""},
		{"another server", "POST", "/change", `realm="qserver`, `realm="qserver `},
		{"another number", "POST", "/change", `nonce="`, `nonce="A`},
		{"another quality", "POST", "/change", "qop=auth", "qop=none"},
	} {
		ctx := replication.ConnContext(t.Context(), nil)
		challenge := ask(ctx, "POST", "/change", "").Header().Get("WWW-Authenticate")
		proof := strings.Replace(replication.Prove(challenge, testSecret, "POST", "/change"), tt.old, tt.new, 1)
		if got := ask(ctx, tt.method, tt.uri, proof); (got.Code == http.StatusOK) != (tt.name == "as it is") {
			t.Errorf("%s: %d", tt.name, got.Code)
		}
	}
	if strings.Count(log.String(), "login refused") != 1 {
		t.Errorf("the log has %q", log.String())
	}
}

// TestCurl logs in as the docs say.
func TestCurl(t *testing.T) {
	curl := testmode.NeedProgram(t, "curl")
	m := newNode(t, 1, quick()).lead()
	web := m.serveHTTP()
	out, err := exec.CommandContext(t.Context(), curl, "-s", "--digest", "-u", "qserver:"+m.out.Token, "-X", "POST", web.URL+"/change").CombinedOutput()
	if string(out) != "changed" || err != nil {
		t.Errorf("curl --digest with the token printed %q, %v; want changed", out, err)
	}
}

// Some editors add a byte order mark, which is not part of the secret.
func TestSecretWithBOM(t *testing.T) {
	for _, secrets := range [][2]string{{"\ufeffsecret", "secret"}, {"secret", "\ufeffsecret"}} {
		m := newNode(t, 1, quick())
		m.secret = []byte(secrets[0])
		m.lead()

		web := httptest.NewUnstartedServer(m.handler())
		web.Config.ConnContext = replication.ConnContext
		listener, err := m.out.Encrypt(web.Listener)
		if err != nil {
			t.Fatal(err)
		}
		web.Listener = listener
		web.Start()
		defer web.Close()

		s := newNode(t, 2, quick()).openAsSlave()
		s.in.Address = web.Listener.Addr().String()
		s.in.Secret = []byte(secrets[1])
		if err := replication.Once(s.in, t.Context()); !errors.Is(err, replication.ErrSnapshotReady) {
			t.Errorf("the secrets %q: got %v, want a snapshot", secrets, err)
		}
	}
}
