package admin_test

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"qserver/access"
	"qserver/admin"
	"qserver/admin/journal"
	"qserver/e2e/support/harness"
	"qserver/storage"
)

// replicaStore holds the journals of one node. Only the leader's is writable.
type replicaStore struct {
	*quietStore
	leads bool

	mu       sync.Mutex
	journals map[string][]journal.Entry
	version  uint64
}

func (s *replicaStore) Journal(name string) []journal.Entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.journals[name])
}

func (s *replicaStore) JournalVersion() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.version
}

func (s *replicaStore) set(name string, entries []journal.Entry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.journals[name] = entries
	s.version++
}

func (s *replicaStore) AddToJournal(name string, limit int, e journal.Entry) error {
	if !s.leads {
		return storage.ErrReadOnly
	}
	all := s.Journal(name)
	if i, found := slices.BinarySearchFunc(all, e, func(a, b journal.Entry) int { return strings.Compare(a.Key, b.Key) }); !found {
		all = slices.Insert(all, i, e)
		s.set(name, all[max(0, len(all)-limit):])
	}
	return nil
}

func (s *replicaStore) CommitJournals() error { return nil }

func (s *replicaStore) QueueTimes([]byte) (times storage.QueueTimes, ok bool) { return times, false }

// sessionNode is a cluster node whose replication the test controls.
type sessionNode struct {
	*admin.Server
	fakeCluster
	store  *replicaStore
	leader *sessionNode // nil on the leader
	refuse sync.Map     // has the key 0 while the leader refuses journal entries, as when it is missing or of an older release
}

func (n *sessionNode) HasLeader() bool { return true }
func (n *sessionNode) Leads() bool     { return n.leader == nil }

func (n *sessionNode) Leader() http.Handler {
	if n.leader == nil {
		return nil
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, refuses := n.refuse.Load(0); refuses && r.URL.Path == journal.Path {
			w.WriteHeader(http.StatusBadRequest)
			return
		}
		n.leader.Trusted().ServeHTTP(w, r)
	})
}

func newSessionNode(t *testing.T, accounts admin.Accounts, leader *sessionNode) *sessionNode {
	n := &sessionNode{leader: leader}
	n.open(t, accounts, admin.NewClusterSessions([]byte("key")))
	return n
}

// open starts the node with an empty store.
func (n *sessionNode) open(t *testing.T, accounts admin.Accounts, sessions *admin.Sessions) {
	n.store = &replicaStore{quietStore: &quietStore{fakeStore: newStore()}, leads: n.leader == nil, journals: map[string][]journal.Entry{}}
	s := &admin.Server{Accounts: accounts, Cluster: n, DataDir: t.TempDir(), Sessions: sessions}
	n.Server = s
	s.Attach(n.store)
	t.Cleanup(func() { s.Close() })
}

func (n *sessionNode) replicate() { n.store.set("logouts", n.leader.store.Journal("logouts")) }

func (n *sessionNode) login(t *testing.T, user string) *http.Cookie {
	b := &surfer{t: t, s: n.Server}
	b.login(user, "pw", "")
	return b.cookies[0]
}

func (n *sessionNode) ask(t *testing.T, method, path string, cookie *http.Cookie) int {
	return (&surfer{t: t, s: n.Server, cookies: []*http.Cookie{cookie}}).ask(method, path, nil).StatusCode
}

func wantSession(t *testing.T, when string, cookie *http.Cookie, want string, nodes ...*sessionNode) {
	t.Helper()
	var got []int
	for _, n := range nodes {
		got = append(got, n.ask(t, "GET", "/api/v1/status", cookie))
	}
	if fmt.Sprint(got) != "["+want+"]" {
		t.Errorf("%s: got %v, want [%s]", when, got, want)
	}
}

func withSessionNodes(t *testing.T, test func(t *testing.T, leader, a, b *sessionNode)) {
	synctest.Test(t, func(t *testing.T) {
		accounts := users{"ann": "see=*", "bob": "all=*"}
		leader := newSessionNode(t, accounts, nil)
		test(t, leader, newSessionNode(t, accounts, leader), newSessionNode(t, accounts, leader))
	})
}

func TestClusterLogout(t *testing.T) {
	withSessionNodes(t, func(t *testing.T, leader, a, b *sessionNode) {
		cookie, other := leader.login(t, "ann"), b.login(t, "ann")
		wantSession(t, "after the login", cookie, "200 200", leader, b)
		stream := make(chan int)
		go func() { stream <- b.ask(t, "GET", "/api/v1/events", cookie) }()
		synctest.Wait()

		a.ask(t, "POST", "/logout", cookie) // a has never seen this session
		wantSession(t, "after the logout", cookie, "401 401", leader, a)
		if got := b.ask(t, "GET", "/api/v1/queues", cookie); got != http.StatusUnauthorized {
			t.Errorf("a lagging follower forwards a request: got %d, want 401", got)
		}
		b.replicate()
		select {
		case got := <-stream:
			if got != http.StatusOK {
				t.Errorf("event stream: status %d", got)
			}
		case <-time.After(2 * time.Second):
			t.Error("the event stream outlives the logout")
		}
		restarted := newSessionNode(t, b.Accounts, leader)
		restarted.replicate()
		wantSession(t, "after replication", cookie, "401 401", b, restarted)
		wantSession(t, "another session", other, "200 200 200 200", leader, a, b, restarted)
	})
}

func TestClusterLogoutIsRetried(t *testing.T) {
	withSessionNodes(t, func(t *testing.T, leader, a, _ *sessionNode) {
		cookie := a.login(t, "ann")
		a.refuse.Store(0, true)
		a.ask(t, "POST", "/logout", cookie)
		a.Close()
		a.open(t, a.Accounts, a.Sessions)
		wantSession(t, "after reopening the store", cookie, "401", a)
		a.refuse.Clear()
		time.Sleep(2 * time.Second)
		wantSession(t, "once the leader accepts it", cookie, "401", leader)
	})
}

func TestClusterSessionCannotBeAlteredOrExtended(t *testing.T) {
	withSessionNodes(t, func(t *testing.T, leader, a, b *sessionNode) {
		cookie := a.login(t, "ann")
		altered := []string{"0" + cookie.Value, cookie.Value + "=", strings.Replace(cookie.Value, ".YW5u.", ".Ym9i.", 1), "...", ""}
		for i, c := range []byte(cookie.Value) {
			altered = append(altered, cookie.Value[:i]+string(c^1)+cookie.Value[i+1:])
		}
		for _, value := range altered {
			wantSession(t, value, &http.Cookie{Name: cookie.Name, Value: strings.ReplaceAll(value, `"`, "")}, "401 401", leader, a)
			leader.ask(t, "POST", "/logout", &http.Cookie{Name: cookie.Name, Value: value})
		}
		if got := leader.store.Journal("logouts"); len(got) > 0 {
			t.Errorf("invalid cookies have added %d logouts", len(got))
		}
		foreign := &sessionNode{}
		foreign.open(t, a.Accounts, admin.NewClusterSessions([]byte("another key")))
		wantSession(t, "in another cluster", cookie, "401", foreign)
		foreign.Close()
		wantSession(t, "from another port of the host", &http.Cookie{Name: "qserver1979", Value: cookie.Value}, "200", leader)

		for _, n := range []*sessionNode{leader, a, b} {
			n.Close() // spares 12 hours of background work
		}
		time.Sleep(12*time.Hour - time.Second)
		late, later := newSessionNode(t, a.Accounts, nil), newSessionNode(t, a.Accounts, nil)
		wantSession(t, "before the expiry", cookie, "200 200", a, late)
		time.Sleep(2 * time.Second)
		wantSession(t, "after the expiry", cookie, "401 401 401", a, late, later)
	})
}

func TestEvictedLogoutStaysInEffect(t *testing.T) {
	withSessionNodes(t, func(t *testing.T, leader, a, _ *sessionNode) {
		cookie := leader.login(t, "ann")
		leader.ask(t, "POST", "/logout", cookie)
		time.Sleep(time.Millisecond)
		for i := range journal.MaxLogouts {
			leader.store.AddToJournal("logouts", journal.MaxLogouts, journal.Entry{Key: journal.Key(time.Now().UnixMilli(), fmt.Append(nil, i)), Value: []byte("true")})
		}
		a.replicate()
		wantSession(t, "an evicted logout", cookie, "401 401", leader, a)
		time.Sleep(time.Millisecond)
		wantSession(t, "a new login", a.login(t, "ann"), "200 200", leader, a)
	})
}

func TestClusterSessionLimit(t *testing.T) {
	withSessionNodes(t, func(t *testing.T, leader, a, _ *sessionNode) {
		var cookies []*http.Cookie
		for range 101 {
			cookies = append(cookies, a.login(t, "ann"))
			time.Sleep(time.Millisecond)
		}
		time.Sleep(2 * time.Second)
		wantSession(t, "the oldest", cookies[0], "401 401", leader, a)
		wantSession(t, "the next", cookies[1], "200 200", leader, a)
	})
}

func TestClusterSessionEndsWithItsCredential(t *testing.T) {
	for name, changed := range map[string][]string{"new password": {"ann", "new"}, "deleted": {"bob", "pw"}, "created again": {"ann", "pw"}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				path := filepath.Join(t.TempDir(), "users")
				open := func() *access.Accounts {
					accounts, err := access.Open(path)
					if err != nil {
						t.Fatal(err)
					}
					return accounts
				}
				harness.WriteAccounts(t, path, "ann", "pw")
				reloaded := open()
				stale := newSessionNode(t, open(), nil)
				a, b := newSessionNode(t, reloaded, stale), newSessionNode(t, reloaded, stale)
				cookie := a.login(t, "ann")
				wantSession(t, "before", cookie, "200", stale)

				harness.WriteAccounts(t, path, changed...)
				if err := reloaded.Reload(); err != nil {
					t.Fatal(err)
				}
				a.RenewUsers()
				wantSession(t, "at a node that has not seen it", cookie, "401", b)
				time.Sleep(2 * time.Second)
				wantSession(t, "afterwards", cookie, "401 401", a, stale)
			})
		})
	}
}
