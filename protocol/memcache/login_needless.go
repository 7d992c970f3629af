package memcache

import (
	"bytes"
	"errors"
	"strings"

	"qserver/access"
	"qserver/protocol/memcache/wire"
	"qserver/storage/settings"
)

// A server without users cannot check a text login, so it tells one from a job by its looks alone: the key is one for
// logins, and the body is one line with a user name and a password. A queue with workers or settings is exempt.

var errNoUsers = errors.New("this server has no users: send no login " +
	"(if this is a job, give its queue a setting, as in: qserver set QUEUE priority=1024)")

// refuseNeedlessLogin reports whether the current set, which has this body and no options, is a login to a server
// without users. If so, it has replied.
func (c *conn) refuseNeedlessLogin(body []byte) bool {
	if !isLoginKey(c.cmd.Key.Name) || !looksLikeLogin(body) || c.srv.isRealQueue(c.cmd.Key.Name) {
		return false
	}

	c.srv.warnRateLimited(c.host(), "refused a login, because this server has no users",
		"peer", c.peer, "advice", "remove the client's login, or start the server with -auth-file")
	c.reportIfQuietEnqueue(errNoUsers)
	c.replyClientError(errNoUsers)
	return true
}

// isRealQueue reports whether the named queue has workers, or settings of its own. Only the settings outlast an idle
// queue, which the store forgets.
func (s *Server) isRealQueue(name []byte) bool {
	if q, _ := s.Store.Queue(name); q.Reserved > 0 || q.TotalAcked > 0 || s.Store.HasWaiters(name) {
		return true
	}

	scope := settings.Scope{Name: string(name)}
	return s.Store.SettingsFor(scope)[scope].Has != 0
}

// isLoginKey reports whether key is one under which libraries send their text login.
func isLoginKey(key []byte) bool {
	return string(key) == "login" || string(key) == "auth" || string(key) == "ASCII_AUTH"
}

// looksLikeLogin reports whether body has the form "user password", and is neither JSON nor XML.
func looksLikeLogin(body []byte) bool {
	user, _, ok := wire.ParseToken(string(body))
	isStructured := strings.ContainsAny(user, `{["<`)
	return ok && !isStructured && access.CheckName(user) == nil && !bytes.ContainsAny(body, "\x00\r\n")
}
