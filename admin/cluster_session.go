package admin

import (
	"context"
	"crypto/hmac"
	"encoding/base64"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"qserver/access"
	"qserver/admin/journal"
)

// syncLogoutsWithJournal, refreshLogouts, publishLogouts and checkForwardedSession may take Sessions.mu, so their
// callers must not hold it. sharesLogouts, sign and verifyCookie work with or without it. The journal and the store do
// their own locking.

// In a cluster, a session's cookie is signed, so any node can verify it at once and without a leader:
//
//	LOGIN_TIME_MS.USER.RANDOM.SIGNATURE
//
// Only the end of a session is replicated, as an entry of the logouts journal. Its keys sort by login time. When it is
// full, every session older than its first entry counts as ended, so evicting an entry never revives a cookie.

// sessionHeader carries the journal key of a forwarded request's session. The leader may know of a logout that the
// follower does not.
const sessionHeader = "Qserver-Session"

// logoutWait is how long a logout waits to reach the leader. After that it is retried in the background.
const logoutWait = 2 * time.Second

var cookieEncoding = base64.RawURLEncoding

// NewClusterSessions returns sessions that are valid on every node that has the same key and auth file.
func NewClusterSessions(key []byte) *Sessions { return &Sessions{clusterKey: key} }

// inCluster reports whether the sessions belong to a node of a cluster.
func (s *Sessions) inCluster() bool { return s.clusterKey != nil }

// logouts is the journal of ended sessions in one store.
type logouts struct {
	*journal.Journal
	seen atomic.Uint64 // one more than the version that refreshLogouts has read
}

// sharesLogouts reports whether this node can exchange logouts with the others. Until it can, it issues no signed
// cookies and accepts none that it has not seen before.
func (s *Sessions) sharesLogouts() bool { return s.inCluster() && s.logouts.Load() != nil }

// sign turns a random ID into the value of a signed cookie: LOGIN_TIME_MS.BASE64_USER.ID.SIGNATURE.
func (s *Sessions) sign(user access.User, id string, began time.Time) string {
	beganText := strconv.FormatInt(began.UnixMilli(), 10)
	encodedName := cookieEncoding.EncodeToString([]byte(user.Name))
	claim := beganText + "." + encodedName + "." + id

	signature := user.Sign(s.clusterKey, claim)
	return claim + "." + cookieEncoding.EncodeToString(signature)
}

// verifyCookie returns the session that a signed cookie describes, or false if the signature or the user is invalid. It
// does not check whether the session has expired or been revoked. The cookie has the form
//
//	LOGIN_TIME_MS.BASE64_USER.NONCE.SIGNATURE
func (s *Sessions) verifyCookie(accounts Accounts, value string) (signed session, ok bool) {
	parts := strings.Split(value, ".")
	if s.clusterKey == nil || len(parts) != 4 {
		return session{}, false
	}

	beganText := parts[0]
	encodedName := parts[1]
	nonce := parts[2] // the last part is the signature

	// Rebuild the whole cookie from its parts, and compare the two. Parse errors need no check, because a malformed
	// part fails that comparison.
	beganMS, _ := strconv.ParseInt(beganText, 10, 64)
	began := time.UnixMilli(beganMS)
	name, _ := cookieEncoding.DecodeString(encodedName)
	user, exists := accounts.User(string(name))

	expected := s.sign(user, nonce, began)
	authentic := hmac.Equal([]byte(value), []byte(expected))
	if !authentic || !exists {
		return session{}, false
	}

	return session{
		cookie:    value,
		user:      user,
		expires:   began.Add(sessionTime),
		logoutKey: journal.Key(beganMS, []byte(value)),
	}, true
}

// hasEndedLocked reports whether the signed session with this key counts as revoked. The caller must hold s.mu.
func (s *Sessions) hasEndedLocked(logoutKey string) bool {
	if logoutKey == "" {
		return false // not a signed session
	}

	i, found := slices.BinarySearch(s.ended, logoutKey)

	// Keys sort by login time, and a full list evicts its first. An older session may thus have been on it.
	mayBeEvicted := i == 0 && len(s.ended) == journal.MaxLogouts
	return found || mayBeEvicted
}

// noteEndedLocked adds a key to the revoked sessions, and evicts the oldest if the list is full. The caller must hold
// s.mu.
func (s *Sessions) noteEndedLocked(logoutKey string) {
	i, found := slices.BinarySearch(s.ended, logoutKey)
	if found {
		return
	}
	s.ended = slices.Insert(s.ended, i, logoutKey)

	excess := max(0, len(s.ended)-journal.MaxLogouts)
	s.ended = s.ended[excess:]
}

// syncLogoutsWithJournal merges this node's list of ended sessions with the cluster's journal of them. It closes the
// sessions that ended on other nodes, and adds those that the journal lacks. The journal can lose entries, because a
// deposed leader discards its uncommitted records. It takes s.mu.
func (s *Sessions) syncLogoutsWithJournal() {
	logoutJournal := s.logouts.Load()
	if !s.inCluster() || logoutJournal == nil {
		return
	}

	inJournal := make(map[string]bool)
	entries := logoutJournal.Entries()

	s.mu.Lock()
	for _, entry := range entries {
		inJournal[entry.Key] = true
		s.noteEndedLocked(entry.Key)
	}
	s.sweepLocked()
	ended := slices.Clone(s.ended)
	missing := slices.DeleteFunc(ended, func(key string) bool { return inJournal[key] })
	s.mu.Unlock()

	for _, key := range missing {
		logoutJournal.Add(journal.Entry{Key: key, Value: []byte("true")})
	}
}

// refreshLogouts merges the cluster's logouts with this node's, if their journal has changed since the last call.
func (s *Sessions) refreshLogouts() {
	logoutJournal := s.logouts.Load()
	if !s.inCluster() || logoutJournal == nil {
		return
	}

	version := logoutJournal.Version() + 1 // so that 0 in logoutJournal.seen means never read
	if version != logoutJournal.seen.Load() {
		s.syncLogoutsWithJournal()
		logoutJournal.seen.Store(version)
	}
}

// publishLogouts waits briefly until the leader has this node's logouts.
func (s *Server) publishLogouts(ctx context.Context) {
	backend := s.attached.Load()
	hasJournals := backend != nil && backend.journals != nil
	if !s.sessions.sharesLogouts() || !hasJournals {
		return
	}

	s.sessions.syncLogoutsWithJournal()

	ctx, cancel := context.WithTimeout(ctx, logoutWait)
	defer cancel()

	// On a follower, Publish sends the entries to the leader. On the leader, it writes them to the store, and Commit
	// waits until they are durable.
	backend.journals.Publish(ctx, s.leaderProxy)
	_ = backend.journals.Logouts.Commit() // after a failure, syncLogoutsWithJournal adds them again
}

// checkForwardedSession reports whether a request may proceed. If it was forwarded, and the session in its
// sessionHeader has been revoked, it responds with 401 and returns false. For a request that comes directly from a
// client, it only sets that header, in case the request is forwarded.
func (s *Server) checkForwardedSession(w http.ResponseWriter, r *http.Request, from sender) (ok bool) {
	if !isForwarded(r) {
		r.Header.Del(sessionHeader)
		if from.logoutKey != "" {
			r.Header.Set(sessionHeader, from.logoutKey)
		}
		return true
	}

	s.sessions.refreshLogouts()
	s.sessions.mu.Lock()
	ended := s.sessions.hasEndedLocked(r.Header.Get(sessionHeader))
	s.sessions.mu.Unlock()

	if ended {
		s.writeUnauthorized(w, r, sessionExpired)
		return false
	}
	return true
}
