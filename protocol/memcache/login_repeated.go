package memcache

import (
	"context"
	"errors"
	"hash/maphash"
	"time"

	"qserver/protocol/memcache/wire"
)

// A text client logs in with an ordinary set, so a second login on one connection would enqueue its password. Only a
// correct login is kept out of the queue, because anything else may be a job. Checking a password is slow and must be
// throttled, so that cannot be done for every job that looks like "user word". A set is therefore recognized if:
//
//   - its body is the one with which the connection logged in, or
//   - its key is login or auth, and its body passes the check.

const otherLogin = "CLIENT_ERROR already logged in; reconnect to change the user\r\n"

// loginCheckWait cuts short the delay for a wrong password, which a job that resembles a login would otherwise get. Some
// clients time out after half a second.
const loginCheckWait = 200 * time.Millisecond

var loginSeed = maphash.MakeSeed()

// hashLogin returns a keyed hash of the body of a login.
func (s *Server) hashLogin(body []byte) uint64 {
	if s.Cluster != nil {
		return s.Cluster.HashLogin(body)
	}
	return maphash.Bytes(loginSeed, body)
}

// answerRepeatedLogin reports whether the current text command, which has this body, is a login. If so, it has replied.
// It may block. The connection keeps its user in any case.
func (c *conn) answerRepeatedLogin(body []byte) bool {
	isPlainSet := c.cmd.Verb == wire.VerbSet && !c.cmd.Key.HasOptions()
	if !isPlainSet || len(body) > maxLogin {
		return false
	}
	if c.srv.Accounts == nil {
		return c.refuseNeedlessLogin(body)
	}

	end := len(c.user.Name)
	namesOwnUser := len(body) > end && body[end] == ' ' && string(body[:end]) == c.user.Name
	if namesOwnUser && c.srv.hashLogin(body) == c.loginHash {
		c.replyText(wire.Stored)
		return true
	}

	name, password, ok := c.cutPossibleLogin(body)
	if !ok {
		return false
	}

	c.prepareToBlock()
	if !c.commit() { // earlier commands must take effect before the check
		return true
	}
	if !c.checkPossibleLogin(name, password) {
		return false
	}

	if namesOwnUser {
		c.replyText(wire.Stored)
		return true
	}

	c.counts[cmdDenied]++
	c.srv.warnRateLimited(c.host(), "refused a second user's login on one connection",
		"peer", c.peer, "user", c.user.Name)
	c.replyTextError(otherLogin)
	return true
}

// cutPossibleLogin splits body if the key is one for logins, and body begins with the name of any user.
func (c *conn) cutPossibleLogin(body []byte) (name, password string, ok bool) {
	if c.loginWasJob || !isLoginKey(c.cmd.Key.Name) {
		return "", "", false
	}

	name, password, ok = wire.ParseToken(string(body))
	if ok {
		_, ok = c.srv.Accounts.User(name)
	}
	return name, password, ok
}

// checkPossibleLogin reports whether the password is correct, and may block. After a wrong one, the connection gets no
// further check, so that a producer is delayed only once.
func (c *conn) checkPossibleLogin(name, password string) bool {
	check := func(limit time.Duration) error {
		ctx, cancel := context.WithTimeout(c.srv.ctx, limit)
		defer cancel()

		// These checks are throttled by sender instead of by address, so that jobs cannot lock out the real logins.
		_, err := c.srv.Accounts.Login(ctx, "user "+c.user.Name, name, password)
		return err
	}

	err := check(loginCheckWait)
	if errors.Is(err, context.DeadlineExceeded) { // the server is busy, and the password may be correct
		err = check(loginTime)
	}
	if err != nil {
		c.loginWasJob = true
		c.srv.warnRateLimited(c.host(), "took a set for a job, although it may be a login with a wrong password",
			"peer", c.peer, "user", c.user.Name, "queue", string(c.cmd.Key.Name))
	}
	return err == nil
}
