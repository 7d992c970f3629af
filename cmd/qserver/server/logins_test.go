package server_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"qserver/access"
	"qserver/admin/api"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/openapi"
	"qserver/internal/apitypes"
)

// writeUsers writes an auth file in which every password is "pw".
func writeUsers(t *testing.T, path string, names ...string) {
	var logins []string
	for _, name := range names {
		logins = append(logins, name, "pw")
	}
	harness.WriteAccounts(t, path, logins...)
}

// fetchAs sends a request that prepare has authenticated. It follows no redirect.
func fetchAs(t *testing.T, s *servertest.Server, path string, prepare func(*http.Request)) *http.Response {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+s.AdminAddr()+path, nil)
	must(t, err)
	request.Close = true
	prepare(request)

	response, err := http.DefaultTransport.RoundTrip(request)
	must(t, err)
	t.Cleanup(func() { response.Body.Close() })
	return response
}

func basicLogin(user string) func(*http.Request) {
	return func(r *http.Request) { r.SetBasicAuth(user, "pw") }
}

// readLogins requests the logins as the user boss, and checks the response against openapi.yaml.
func readLogins(t *testing.T, s *servertest.Server) (map[string]apitypes.Login, []apitypes.MissingServer) {
	t.Helper()
	body, err := io.ReadAll(fetchAs(t, s, "/api/v1/logins", basicLogin("boss")).Body)
	must(t, err)
	openapi.Read(t, api.Description).Check("GET", "/api/v1/logins", http.StatusOK, "application/json", body)

	var report apitypes.Logins
	must(t, json.Unmarshal(body, &report))
	users := make(map[string]apitypes.Login)
	for _, login := range report.Users {
		users[login.User] = login
	}
	return users, report.Missing
}

// awaitUse waits until user has this many open connections, and was last used at or after since.
func awaitUse(t *testing.T, s *servertest.Server, user string, open int, since time.Time) {
	t.Helper()
	harness.Await(t, "the use of "+user, func() error {
		users, _ := readLogins(t, s)
		if got := users[user]; got.Open != open || got.LastUseMS < since.UnixMilli() || got.From == "" {
			return fmt.Errorf("got %+v, want an address, %d open and a use since %d", got, open, since.UnixMilli())
		}
		return nil
	})
}

func textLogin(t *testing.T, s *servertest.Server, user string) *harness.Conn {
	conn := harness.MustDial(t, s.Addr())
	conn.Do(fmt.Sprintf("set login 0 0 %d\r\n%s pw\r\n", len(user+" pw"), user), "STORED")
	return conn
}

func TestLoginsOfEveryKind(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "users")
	writeUsers(t, path, "boss", "text", "sasl", "basic", "plain", "browser", "stream", "refused")
	token, hash := access.NewToken()
	text, err := os.ReadFile(path)
	must(t, err)
	must(t, os.WriteFile(path, fmt.Appendf(text, "token:%s\n", hash), 0o600))
	secretFile := harness.NewCluster(t, 0).SecretFile
	start := time.Now()
	s := servertest.Start(t, "-auth-file", path, "-repl-secret-file", secretFile)

	worker := textLogin(t, s, "text")
	worker.Do("set login 0 0 10\r\nrefused pw\r\n", "CLIENT_ERROR already logged in; reconnect to change the user")
	fetchAs(t, s, "/api/v1/events", basicLogin("stream"))
	sasl := harness.MustDial(t, s.Addr())
	fmt.Fprintf(sasl, "\x80\x21\x00\x05\x00\x00\x00\x00\x00\x00\x00\x0d%sPLAIN\x00sasl\x00pw", make([]byte, 12))
	for _, user := range []string{"text", "stream", "sasl"} {
		awaitUse(t, s, user, 1, time.Now())
	}

	fetchAs(t, s, "/api/v1/me", basicLogin("basic"))
	fetchAs(t, s, "/queues?plain=1", basicLogin("plain"))
	fetchAs(t, s, "/api/v1/me", func(r *http.Request) { r.Header.Set("Authorization", "Bearer "+token) })
	wantOutput(t, s, "logins -repl-secret-file "+secretFile, `\(secret\) +now`)
	form := fetchAs(t, s, "/login", func(r *http.Request) {
		r.Method = http.MethodPost
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		r.Body = io.NopCloser(strings.NewReader("user=browser&password=pw"))
	})
	for _, user := range []string{"basic", "plain", "token", "browser", access.Secret} {
		awaitUse(t, s, user, 0, start)
	}

	later := time.Now()
	fetchAs(t, s, "/api/v1/me", func(r *http.Request) { r.AddCookie(form.Cookies()[0]) })
	awaitUse(t, s, "browser", 0, later)

	fetchAs(t, s, "/api/v1/me", func(r *http.Request) { r.SetBasicAuth("refused", "wrong") })
	before, _ := readLogins(t, s)
	if got := before["refused"]; got.LastLoginMS != 0 || got.KnownSinceMS < start.UnixMilli() {
		t.Errorf("after refused logins, got %+v, want only the server's start", got)
	}

	reloaded := time.Now()
	writeUsers(t, path, "boss", "text", "basic", "new")
	must(t, s.Reload())
	after, _ := readLogins(t, s)
	if after["basic"] != before["basic"] {
		t.Errorf("a reload changed %+v to %+v", before["basic"], after["basic"])
	}
	if got := after["new"].KnownSinceMS; got < reloaded.UnixMilli() {
		t.Errorf("a user that was added at %d is known since %d", reloaded.UnixMilli(), got)
	}
	if got, listed := after["token"]; listed {
		t.Errorf("a removed user is listed: %+v", got)
	}

	closed := time.Now()
	worker.Close()
	awaitUse(t, s, "text", 0, closed)
}

func TestLoginsOfACluster(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "users")
	writeUsers(t, path, "boss", "app")
	c := harness.NewCluster(t, 3)
	var nodes []*servertest.Server
	var lastStart time.Time
	for _, peer := range c.Peers {
		lastStart = time.Now()
		nodes = append(nodes, servertest.Start(t, c.Flags(peer, "-auth-file", path, "-cluster-timeout", "3s")...))
	}
	awaitFormed(t, nodes, "boss:pw@")

	// Two of these connections are forwarded to the leader, and must count only once.
	var workers []*harness.Conn
	var lastLogin time.Time
	for _, node := range nodes {
		lastLogin = time.Now()
		worker := textLogin(t, node, "app")
		harness.Eventually(t, "a write succeeds", func() bool {
			return worker.Ask("set jobs 0 0 1\r\na\r\n") == "STORED"
		})
		workers = append(workers, worker)
	}
	for i, worker := range workers {
		awaitUse(t, nodes[i], "app", len(workers)-i, time.Now())
		worker.Close()
	}
	awaitUse(t, nodes[0], "app", 0, lastStart)

	users, missing := readLogins(t, nodes[0])
	if len(missing) != 0 {
		t.Errorf("a healthy cluster lacks %v", missing)
	}
	if got := users["app"].LastLoginMS; got < lastLogin.UnixMilli() {
		t.Errorf("the last login is at %d, want the last node's at %d", got, lastLogin.UnixMilli())
	}
	if got := users["app"].KnownSinceMS; got < lastStart.UnixMilli() {
		t.Errorf("logins are known since %d, but the last node started at %d", got, lastStart.UnixMilli())
	}

	writeUsers(t, path, "app")
	must(t, nodes[1].Reload())
	nodes[2].Stop()
	_, missing = readLogins(t, nodes[0])
	for _, want := range []string{c.Peers[1] + " its -auth-file does not grant", c.Peers[2]} {
		if !strings.Contains(fmt.Sprint(missing), want) {
			t.Errorf("the missing nodes are %v, want %q", missing, want)
		}
	}
}

func TestLoginsLackMasterAndSlaves(t *testing.T) {
	t.Parallel()
	master := servertest.Start(t, "-sid", "1")
	slave := servertest.Start(t, slaveOf(master)...)
	awaitText(t, master, "/api/v1/logins", `"missing":[{"server":"slave 2"`)
	awaitText(t, slave, "/api/v1/logins", `"missing":[{"server":"master `+master.AdminAddr())
}
