package server_test

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"qserver/access"
	"qserver/access/revisions"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
)

// usersCluster is a cluster in which each node has its own auth file, and reloads it only on request.
type usersCluster struct {
	t      *testing.T
	secret string
	peers  []string
	files  []string
	nodes  []*servertest.Server
	root   string // the line of a user who never changes
	token  string // that user's
}

// startUsersCluster starts three nodes with these users, and makes the first one lead.
func startUsersCluster(t *testing.T, users string) *usersCluster {
	c := &usersCluster{t: t, secret: filepath.Join(t.TempDir(), "secret"), nodes: make([]*servertest.Server, 3)}
	must(t, os.WriteFile(c.secret, []byte(strings.Repeat("secret", 8)), 0o600))
	token, hash := access.NewToken()
	c.root, c.token = "root:"+hash+"\n", token

	for range c.nodes {
		c.peers = append(c.peers, harness.FreeAddress(t))
		c.files = append(c.files, filepath.Join(t.TempDir(), "users"))
	}
	for i := range c.nodes {
		c.start(i, users)
	}
	c.lead(0)
	return c
}

// start starts a node with an empty data directory.
func (c *usersCluster) start(node int, users string) {
	must(c.t, os.WriteFile(c.files[node], []byte(c.root+users), 0o600))
	c.nodes[node] = servertest.Start(c.t, "-cluster", strings.Join(c.peers, ","), "-cluster-listen", c.peers[node],
		"-cluster-secret-file", c.secret, "-cluster-timeout", "3s", "-auth-file", c.files[node], "-auto-reload=off")
}

func (c *usersCluster) lead(node int) {
	awaitFormed(c.t, c.nodes, "root:"+c.token+"@")
	harness.Eventually(c.t, "the node leads", func() bool {
		return c.status(node, "root", c.token, "POST /api/v1/cluster/leader?address="+c.peers[node]) == http.StatusOK
	})
	awaitFormed(c.t, c.nodes, "root:"+c.token+"@")
}

func (c *usersCluster) reload(node int, users string) {
	must(c.t, os.WriteFile(c.files[node], []byte(c.root+users), 0o600))
	must(c.t, c.nodes[node].Reload())
}

// status returns the status of the response to a request, which is a method and a path.
func (c *usersCluster) status(node int, user, password, request string) int {
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequest(method, "http://"+c.nodes[node].AdminAddr()+path, nil)
	must(c.t, err)
	r.SetBasicAuth(user, password)
	r.Close = true

	response, err := http.DefaultClient.Do(r)
	must(c.t, err)
	response.Body.Close()
	return response.StatusCode
}

// reply logs in on the memcached port, and returns the first line of the reply to a command, if there is any.
func (c *usersCluster) reply(node int, user, password, command string) string {
	conn, err := net.Dial("tcp", c.nodes[node].Addr())
	must(c.t, err)
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(harness.Timeout))

	login := user + " " + password
	fmt.Fprintf(conn, "set login 0 0 %d\r\n%s\r\n%s\r\n", len(login), login, command)
	replies := bufio.NewReader(conn)
	replies.ReadString('\n')
	line, _ := replies.ReadString('\n')
	return strings.TrimSpace(line)
}

// wantRefused checks that a login can neither change anything nor read a job through a node.
func (c *usersCluster) wantRefused(node int, user, password string, status int) {
	c.t.Helper()
	for _, request := range []string{
		"POST /api/v1/queues/q/pause", "GET /api/v1/queues/q/messages", "GET /api/v1/job-log", "GET /api/v1/logins",
		"POST /rpc/synchronize", "POST /rpc/ulog_remove", "POST /api/v1/promote",
		"POST /api/v1/cluster/leader?address=" + c.peers[0], "DELETE /api/v1/cluster/members?address=" + c.peers[node],
	} {
		if got := c.status(node, user, password, request); got != status {
			c.t.Errorf("%s by %s: got %d, want %d", request, user, got, status)
		}
	}

	for command, success := range map[string]string{"set q 0 0 1\r\nx": "STORED", "get q/peek": "VALUE"} {
		if got := c.reply(node, user, password, command); strings.HasPrefix(got, success) {
			c.t.Errorf("%q by %s: got %q, want a refusal", command, user, got)
		}
	}
}

func (c *usersCluster) wantAccepted(node int, user, password string) {
	c.t.Helper()
	if got := c.reply(node, user, password, "set q 0 0 1\r\nx"); got != "STORED" {
		c.t.Errorf("a set by %s: got %q, want STORED", user, got)
	}
	for _, request := range []string{"GET /api/v1/queues/q/messages", "GET /api/v1/logins", "POST /rpc/synchronize"} {
		if got := c.status(node, user, password, request); got != http.StatusOK {
			c.t.Errorf("%s by %s: got %d, want 200", request, user, got)
		}
	}
}

// passwordLine returns a line of an auth file, with a new salt.
func passwordLine(t *testing.T, user, password string) string {
	path := filepath.Join(t.TempDir(), "users")
	harness.WriteAccounts(t, path, user, password)
	line, err := os.ReadFile(path)
	must(t, err)
	return string(line)
}

func TestLeaderChecksTheUsersOfAStaleFollower(t *testing.T) {
	t.Parallel()
	narrowed := passwordLine(t, "narrowed", "pw")
	c := startUsersCluster(t, passwordLine(t, "deleted", "pw")+passwordLine(t, "changed", "pw")+narrowed)

	// The leader has never seen the follower's hash of these two.
	c.reload(1, passwordLine(t, "closed", "pw")+passwordLine(t, "separate", "pw"))
	c.reload(0, strings.Replace(passwordLine(t, "closed", "new"), ":", ":!", 1)+passwordLine(t, "separate", "pw")+
		passwordLine(t, "changed", "new")+strings.TrimSpace(narrowed)+":count=*\n")

	c.wantAccepted(1, "separate", "pw")
	c.wantRefused(1, "closed", "pw", http.StatusUnauthorized)
	c.wantRefused(2, "deleted", "pw", http.StatusUnauthorized)
	c.wantRefused(2, "changed", "pw", http.StatusUnauthorized)
	c.wantRefused(2, "narrowed", "pw", http.StatusForbidden)
}

func TestNewVolumeWithOutdatedUsers(t *testing.T) {
	t.Parallel()
	outdated := revisions.History{1}.Stamp([]byte(passwordLine(t, "app", "revoked")))
	current := revisions.History{1, 2}.Stamp([]byte(passwordLine(t, "app", "current")))
	c := startUsersCluster(t, string(current))

	c.nodes[2].Stop()
	c.start(2, string(outdated))
	c.lead(2)

	c.wantAccepted(0, "app", "current")
	c.wantAccepted(2, "app", "current")
	if got := c.status(2, "app", "revoked", "POST /api/v1/queues/q/pause"); got != http.StatusUnauthorized {
		t.Errorf("the revoked password on the new node: got %d, want 401", got)
	}
}

func TestNewPasswordEndsTheSessionOnASingleServer(t *testing.T) {
	t.Parallel()
	users := filepath.Join(t.TempDir(), "users")
	bob := passwordLine(t, "bob", "pw")
	must(t, os.WriteFile(users, []byte(passwordLine(t, "ann", "pw")+bob), 0o600))
	s := servertest.Start(t, "-auth-file", users)

	browsers := make(map[string]*http.Client)
	for _, user := range []string{"ann", "bob"} {
		jar, _ := cookiejar.New(nil)
		browsers[user] = &http.Client{Jar: jar, Transport: &http.Transport{DisableKeepAlives: true}}
		response, err := browsers[user].PostForm("http://"+s.AdminAddr()+"/login", url.Values{"user": {user}, "password": {"pw"}})
		must(t, err)
		response.Body.Close()
	}

	must(t, os.WriteFile(users, []byte(passwordLine(t, "ann", "new")+bob), 0o600))
	must(t, s.Reload())
	for user, want := range map[string]int{"ann": http.StatusUnauthorized, "bob": http.StatusOK} {
		response, err := browsers[user].Get("http://" + s.AdminAddr() + "/api/v1/queues")
		must(t, err)
		response.Body.Close()
		if response.StatusCode != want {
			t.Errorf("the session of %s after ann's new password: got %d, want %d", user, response.StatusCode, want)
		}
	}
}

func TestHTTP10CountsAsProxied(t *testing.T) {
	t.Parallel()
	s := servertest.Start(t, "-allow-flush-all")
	fromNginx := " HTTP/1.0\r\nHost: " + s.AdminAddr() + "\r\nConnection: close"

	for request, want := range map[string]string{
		"GET /api/v1/queues/q/messages" + fromNginx: "401",
		"POST /api/v1/queues/q/pause" + fromNginx:   "401",
		"GET /rpc/clear" + fromNginx:                "401",
		"GET /rpc/status" + fromNginx:               "200",
		"GET /readyz" + fromNginx:                   "200",
		"GET /rpc/clear HTTP/1.0":                   "200",

		"GET /rpc/clear HTTP/1.1\r\nHost: localhost\r\nConnection: close": "200",
	} {
		conn, err := net.Dial("tcp", s.AdminAddr())
		must(t, err)
		fmt.Fprint(conn, request+"\r\n\r\n")
		response, err := io.ReadAll(conn)
		must(t, err)
		conn.Close()

		if got := strings.Fields(string(response))[1]; got != want {
			t.Errorf("%q: got %s, want %s", request, got, want)
		}
	}
}

func TestRemovedClientCAClosesItsConnections(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	kept, removed := harness.NewAuthority(t, dir, "kept"), harness.NewAuthority(t, dir, "removed")
	clientCAs := filepath.Join(dir, "client-cas")
	trust := func(cas ...*harness.Authority) {
		var text []byte
		for _, ca := range cas {
			text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Cert.Raw})...)
		}
		must(t, os.WriteFile(clientCAs, text, 0o600))
	}

	trust(kept, removed)
	cert, key := kept.Issue(t, dir, "server", 2)
	s := servertest.Start(t, "-tls-cert", cert, "-tls-key", key, "-tls-ca", clientCAs)
	roots := x509.NewCertPool()
	roots.AddCert(kept.Cert)

	works := func(conn net.Conn) bool {
		fmt.Fprint(conn, "version\r\n")
		_, err := bufio.NewReader(conn).ReadString('\n')
		return err == nil
	}
	dial := func(ca *harness.Authority) net.Conn {
		pair, err := tls.LoadX509KeyPair(ca.Issue(t, dir, "client", 3))
		must(t, err)
		conn, err := tls.Dial("tcp", s.Addr(), &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}})
		must(t, err)
		t.Cleanup(func() { conn.Close() })
		if !works(conn) {
			t.Fatalf("a client of %s is refused", ca.File)
		}
		return conn
	}
	stays, goes := dial(kept), dial(removed)

	trust(kept)
	must(t, s.Reload())
	harness.Eventually(t, "the removed CA's connection closes", func() bool { return !works(goes) })
	if !works(stays) {
		t.Error("the other CA's connection has closed too")
	}
}
