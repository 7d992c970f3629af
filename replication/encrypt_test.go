package replication_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/replication"
)

const privateBody = "a private body"

// change sends a request that needs the secret, and returns its error.
func change(t *testing.T, client replication.Client, body string) error {
	status, response, err := client.Ask(t.Context(), http.MethodPost, "/change", []byte(body), 100)
	if err == nil && string(response) != "changed" {
		return fmt.Errorf("got %d %q", status, response)
	}
	return err
}

func serveWithSecret(t *testing.T) (address string) {
	master := newNode(t, 1, quick()).lead()
	master.out.Secret = []byte(testSecret)
	return master.serveHTTP().Listener.Addr().String()
}

func TestSecretEncrypts(t *testing.T) {
	tap := harness.StartTap(t, serveWithSecret(t))
	if err := change(t, replication.Client{Address: tap.Address, Secret: []byte(testSecret)}, privateBody); err != nil {
		t.Fatal(err)
	}
	tap.WantUnseen(privateBody, "changed", "Digest")
}

func TestDowngradeIsRefused(t *testing.T) {
	tap := harness.StartTap(t, serveWithSecret(t))
	tap.RefuseTLS.Store(true)

	for _, isCommand := range []bool{false, true} {
		client := replication.Client{Address: tap.Address, Secret: []byte(testSecret), SecretOptional: isCommand}
		err := change(t, client, privateBody)
		if want := "must pass TCP through"; !strings.Contains(harness.ErrText(err), want) {
			t.Errorf("SecretOptional %t: got %v, want %q", isCommand, err, want)
		}
	}
	tap.WantUnseen(privateBody, "rspauth")
}

// A proof's fields are joined with colons, so several headers have the same hash. None may hide the fallback.
func TestFallbackMarkCannotBeHidden(t *testing.T) {
	address := serveWithSecret(t)
	for _, tt := range []struct {
		name, addToNonce, pattern, replacement string
		want                                   int
	}{
		{"unchanged", "", `^$`, ``, http.StatusForbidden},
		{"removed", "", `\.fallback`, ``, http.StatusUnauthorized},
		{"shifted", ":x", `:x"(.*)cnonce="(.*)nc=00000001`, `"${1}cnonce="00000001:${2}nc=x`, http.StatusForbidden},
	} {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()

		reader := bufio.NewReader(conn)
		post := func(proof string) *http.Response {
			fmt.Fprintf(conn, "POST /change HTTP/1.1\r\nHost: localhost\r\nAuthorization: %s\r\n\r\n", proof)
			response, err := http.ReadResponse(reader, nil)
			if err != nil {
				t.Fatal(err)
			}
			io.Copy(io.Discard, response.Body)
			return response
		}

		challenge := strings.Replace(post("").Header.Get("WWW-Authenticate"), `", qop`, tt.addToNonce+`", qop`, 1)
		proof := replication.ProveAfterFallback(challenge, testSecret, "POST", "/change")
		response := post(regexp.MustCompile(tt.pattern).ReplaceAllString(proof, tt.replacement))

		if response.StatusCode != tt.want {
			t.Errorf("mark %s: got %s, want %d", tt.name, response.Status, tt.want)
		}
		if got := response.Header.Get("Authentication-Info"); got != "" {
			t.Errorf("mark %s: got the server's proof %s, want none", tt.name, got)
		}
	}
}

// A command may have a secret from its environment that its server does not know or need.
func TestSecretOptional(t *testing.T) {
	open := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, "changed")
	}))
	defer open.Close()

	for _, tt := range []struct {
		optional, remote bool
		body             string
		wantSent         bool
	}{
		{optional: false, wantSent: false},
		{optional: true, body: privateBody, wantSent: true},
		{optional: true, remote: true, wantSent: true},
		{optional: true, remote: true, body: privateBody, wantSent: false},
	} {
		client := replication.Client{Address: open.Listener.Addr().String(), Secret: []byte(testSecret)}
		client.SecretOptional = tt.optional
		if tt.remote {
			client.Connect = dialAsRemote
		}

		if err := change(t, client, tt.body); (err == nil) != tt.wantSent {
			t.Errorf("%+v: got %v", tt, err)
		}
	}
}

// remoteConn is a local connection whose peer seems to be on another machine.
type remoteConn struct{ net.Conn }

func (remoteConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 99), Port: 1978} }

func dialAsRemote(ctx context.Context, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	return remoteConn{conn}, err
}
