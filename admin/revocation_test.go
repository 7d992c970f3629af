package admin_test

import (
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	"qserver/access"
	"qserver/admin"
	"qserver/internal/apitypes"
	"qserver/storage"
)

// serverWithUsers returns a server whose users ann and bob have the password pw, and a function that reloads it with
// another auth file. There, OLD stands for the hash of pw, and NEW for another.
func serverWithUsers(t *testing.T) (s *admin.Server, reload func(file string)) {
	oldHash, _ := bcrypt.GenerateFromPassword([]byte("pw"), bcrypt.MinCost)
	newHash, _ := bcrypt.GenerateFromPassword([]byte("new"), bcrypt.MinCost)
	hashes := strings.NewReplacer("OLD", string(oldHash), "NEW", string(newHash))
	path := filepath.Join(t.TempDir(), "users")
	write := func(file string) {
		if err := os.WriteFile(path, []byte(hashes.Replace(file)), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	write("ann:OLD\nbob:OLD")
	accounts, err := access.Open(path)
	if err != nil {
		t.Fatal(err)
	}

	s = &admin.Server{Accounts: accounts}
	return s, func(file string) {
		write(file)
		if err := accounts.Reload(); (err != nil) != (file == "invalid") {
			t.Errorf("reload of %q: got the error %v", file, err)
		}
		s.RenewUsers()
	}
}

type longResponse struct {
	apitypes.Error
	Messages []apitypes.TakenMessage
	status   int
}

// postInBackground delivers a failure of the connection as a response without a status.
func postInBackground(t *testing.T, user, address string, body io.Reader) <-chan longResponse {
	request, _ := http.NewRequestWithContext(t.Context(), "POST", address, body)
	request.SetBasicAuth(user, "pw")
	request.Header.Set("Content-Type", "application/x-ndjson")

	done := make(chan longResponse, 1)
	go func() {
		var got longResponse
		response, err := http.DefaultClient.Do(request)
		if err == nil {
			defer response.Body.Close()
			got.status = response.StatusCode
			err = json.NewDecoder(response.Body).Decode(&got)
		}
		if err != nil {
			got.Error.Error = err.Error()
		}
		done <- got
	}()
	return done
}

func awaitQueue(t *testing.T, store *storage.Store, name string, ready, waiters int) {
	t.Helper()
	for begin := time.Now(); ; time.Sleep(time.Millisecond) {
		got, _ := store.Queue([]byte(name))
		if int(got.Ready) == ready && int(got.Waiters) == waiters {
			return
		}
		if time.Since(begin) > 20*time.Second {
			t.Fatalf("%s has %d messages and %d waiters, want %d and %d", name, got.Ready, got.Waiters, ready, waiters)
		}
	}
}

// Ann's requests end. Bob's survive, although he gets a new password and loses permissions that they do not need.
func TestRevocationEndsRequests(t *testing.T) {
	for _, tt := range []struct {
		name, ann, want  string
		sendTo, reloaded string
		unfinishedLine   string
	}{
		{"deleted", "", "was revoked", "leader", "leader", ""},
		{"closed", "ann:!NEW", "was revoked", "leader", "leader", `{"bo`},
		{"restricted", "ann:OLD:all=other", "lost the right", "leader", "leader", ""},
		{"closed on the leader", "ann:!NEW", "was revoked", "follower", "leader", ""},
		{"deleted on the follower", "", "was revoked", "follower", "follower", ""},
		{"restricted on the follower", "ann:OLD:see=*", "lost the right", "follower", "follower", `{"bo`},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel() // a connection that is cut off lingers for half a second
			listen := func(handler http.Handler) string {
				server := httptest.NewServer(handler)
				t.Cleanup(server.Close)
				return server.URL
			}

			store := openStore(t)
			leader, reload := serverWithUsers(t)
			leader.Attach(store)
			entry := leader
			if tt.sendTo == "follower" {
				follower, reloadFollower := serverWithUsers(t)
				leaderURL, _ := url.Parse(listen(leader.Trusted()))
				follower.Cluster = &fakeCluster{httputil.NewSingleHostReverseProxy(leaderURL)}
				entry = follower
				if tt.reloaded == "follower" {
					reload = reloadFollower
				}
			}
			queues := listen(entry.Handler()) + "/api/v1/queues/"

			const line = `{"body": "x"}` + "\n"
			const stored = 1000 // so that the response has several chunks
			start := func(user string) (stream *io.PipeWriter, enqueue, take <-chan longResponse) {
				body, stream := io.Pipe()
				t.Cleanup(func() { stream.Close() })
				enqueue = postInBackground(t, user, queues+user+".in/messages", body)
				fmt.Fprint(stream, strings.Repeat(line, stored))
				awaitQueue(t, store, user+".in", stored, 0)

				as(t, leader, user, "POST /api/v1/queues/"+user+".out/messages", `{"body": "", "delay": "1h"}`) // creates the queue
				take = postInBackground(t, user, queues+user+".out/take", strings.NewReader(`{"wait": "30s"}`))
				awaitQueue(t, store, user+".out", 0, 1)
				return stream, enqueue, take
			}
			annStream, annEnqueue, annTake := start("ann")
			fmt.Fprint(annStream, tt.unfinishedLine)
			bobStream, bobEnqueue, bobTake := start("bob")

			reload("invalid")
			reload("bob:NEW:put,take=bob.*\n" + tt.ann)

			for response, ids := range map[<-chan longResponse]int{annEnqueue: stored, annTake: 0} {
				got := <-response
				if got.status != 403 || !strings.Contains(got.Error.Error, tt.want) || len(got.IDs) != ids {
					t.Errorf("ann got %d %q with %d IDs, want 403 %q with %d",
						got.status, got.Error.Error, len(got.IDs), tt.want, ids)
				}
				if ids > 0 && got.Applied != apitypes.AppliedPartly {
					t.Errorf("ann's enqueue: applied is %q, want partly", got.Applied)
				}
				if ids == 0 && (got.Applied == apitypes.AppliedUnknown) != (tt.reloaded == "follower") {
					t.Errorf("ann's take: applied is %q, want unknown only if the follower has ended it", got.Applied)
				}
			}
			awaitQueue(t, store, "ann.in", stored, 0)
			awaitQueue(t, store, "ann.out", 0, 0)

			fmt.Fprint(bobStream, line)
			bobStream.Close()
			if got := <-bobEnqueue; got.status != 200 || len(got.IDs) != stored+1 {
				t.Errorf("bob's enqueue got %d with %d IDs, want 200 with %d", got.status, len(got.IDs), stored+1)
			}

			reload("bob:OLD")
			as(t, leader, "bob", "POST /api/v1/queues/bob.out/messages", line)
			if got := <-bobTake; len(got.Messages) != 1 {
				t.Errorf("bob's take got %+v, want one message", got)
			}
		})
	}
}

func TestRevocationDisconnectsStalledUpload(t *testing.T) {
	for _, tt := range []struct {
		reloaded, mediaType, applied string
		stored                       int
	}{
		{"leader", "application/x-ndjson", "partly", 1},
		{"follower", "application/json", "no", 0},
	} {
		t.Run(tt.reloaded, func(t *testing.T) {
			t.Parallel()
			store := openStore(t)
			leader, reload := serverWithUsers(t)
			leader.Attach(store)
			arrived := make(chan struct{})
			leaderServer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				close(arrived)
				leader.Trusted().ServeHTTP(w, r)
			}))
			defer leaderServer.Close()

			follower, reloadFollower := serverWithUsers(t)
			leaderURL, _ := url.Parse(leaderServer.URL)
			follower.Cluster = &fakeCluster{httputil.NewSingleHostReverseProxy(leaderURL)}
			followerServer := httptest.NewServer(follower.Handler())
			defer followerServer.Close()
			if tt.reloaded == "follower" {
				reload = reloadFollower
			}

			conn, err := net.Dial("tcp", followerServer.Listener.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()

			fmt.Fprintf(conn, "POST /api/v1/queues/q/messages HTTP/1.1\r\nHost: localhost\r\n"+
				"Authorization: Basic %s\r\nContent-Type: %s\r\nContent-Length: 100\r\n\r\n{\"body\": \"\"}\n",
				base64.StdEncoding.EncodeToString([]byte("ann:pw")), tt.mediaType)
			<-arrived
			awaitQueue(t, store, "q", tt.stored, 0)
			reload("bob:OLD")

			conn.SetReadDeadline(time.Now().Add(40 * time.Second))
			response, err := io.ReadAll(conn)
			want := `"code":"forbidden","applied":"` + tt.applied
			if err != nil || !strings.Contains(string(response), want) {
				t.Errorf("got %q (%v), want %s and a closed connection", response, err, want)
			}

			leaderServer.Close() // waits for the request
			awaitQueue(t, store, "q", tt.stored, 0)
		})
	}
}

// observedResponse calls onWrite before each write.
type observedResponse struct {
	http.ResponseWriter
	onWrite func()
}

func (w observedResponse) Write(data []byte) (int, error) {
	w.onWrite()
	return w.ResponseWriter.Write(data)
}

func (w observedResponse) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func TestRevocationEndsBackup(t *testing.T) {
	s, reload := serverWithUsers(t)
	s.Attach(openStore(t))
	body := make([]byte, 300_000) // random, so that the compressed backup takes more than one write
	rand.Read(body)
	as(t, s, "ann", "POST /api/v1/queues/mail/messages", `{"body_base64":"`+base64.StdEncoding.EncodeToString(body)+`"}`)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.Handler().ServeHTTP(observedResponse{w, func() { reload("bob:OLD") }}, r)
	}))
	defer server.Close()

	response, err := http.Post("http://ann:pw@"+server.Listener.Addr().String()+"/api/v1/backup", "", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()

	if size, err := io.Copy(io.Discard, response.Body); err == nil {
		t.Errorf("a deleted user got all %d bytes of a backup, want a broken connection", size)
	}
	if audit := as(t, s, "bob", "GET /api/v1/audit", "").Body.String(); !strings.Contains(audit, "was revoked") {
		t.Errorf("the audit log is %s, want the revocation", audit)
	}
}
