package memcache

import (
	"bytes"
	"context"
	"errors"
	"hash/maphash"

	"qserver/access"
	"qserver/protocol/memcache/wire"
)

// A text client logs in with an ordinary set, so a second login on one connection would enqueue its password. Checking
// a password is slow and must be throttled, so that cannot be done for every job that looks like "user word". Instead,
// a set counts as a login in two cases:
//
//   - Its body is the connection's own login, or its user's token. Neither comparison helps to guess a password.
//   - Its key is login or auth, and its body begins with the name of a user.
//
// The leader of a cluster never sees the first login of a forwarded client. It therefore recognizes a repeated password
// only by the key.

var errOtherLogin = errors.New("CLIENT_ERROR already logged in, and this login was not accepted; " +
	"reconnect to change the user or, if this is a job, use another queue")

var loginSeed = maphash.MakeSeed()

// tokenAccounts is an optional part of Accounts.
type tokenAccounts interface {
	Token(token string) (access.User, bool)
}

var _ tokenAccounts = (*access.Accounts)(nil)

// answerRepeatedLogin reports whether the current text command, which has this body, is a login. If so, it has replied,
// and may have blocked. The connection keeps its user in any case.
func (c *conn) answerRepeatedLogin(body []byte) bool {
	isPlainSet := c.cmd.Verb == wire.VerbSet && c.cmd.Key.Options == 0
	if c.srv.Accounts == nil || !isPlainSet || len(body) > maxLogin {
		return false
	}

	password, namesOwnUser := c.cutOwnUser(body)
	if namesOwnUser && (maphash.Bytes(loginSeed, body) == c.loginHash || c.isOwnToken(password)) {
		c.replyText(wire.Stored)
		return true
	}

	if key := c.cmd.Key.Name; string(key) != "login" && string(key) != "auth" {
		return false
	}
	if !c.beginsWithUser(body) {
		return false
	}

	if namesOwnUser && c.verifyOwnPassword(password) {
		c.replyText(wire.Stored)
		return true
	}

	// This may be a job after all, so the refusal must be noticed.
	c.counts[cmdDenied]++
	c.reportIfQuietEnqueue(errOtherLogin)
	c.srv.warnRateLimited(c.host(), "refused a second, different login on one connection",
		"peer", c.peer, "user", c.user.Name)
	c.replyTextError(errOtherLogin.Error() + "\r\n")
	return true
}

// cutOwnUser reports whether body begins with the name of the connection's user and a space, and returns the rest.
func (c *conn) cutOwnUser(body []byte) (rest []byte, found bool) {
	end := len(c.user.Name)
	if len(body) <= end || body[end] != ' ' || string(body[:end]) != c.user.Name {
		return nil, false
	}
	return body[end+1:], true
}

// beginsWithUser reports whether body begins with the name of any user and a space.
func (c *conn) beginsWithUser(body []byte) bool {
	name, _, hasSpace := bytes.Cut(body, []byte(" "))
	if !hasSpace {
		return false
	}

	_, known := c.srv.Accounts.User(string(name))
	return known
}

// isOwnToken reports whether token belongs to the connection's user.
func (c *conn) isOwnToken(token []byte) bool {
	accounts, ok := c.srv.Accounts.(tokenAccounts)
	if !ok {
		return false
	}

	owner, ok := accounts.Token(string(token))
	return ok && owner.Name == c.user.Name
}

// verifyOwnPassword reports whether password is that of the connection's user. It is throttled like any login, and
// may block.
func (c *conn) verifyOwnPassword(password []byte) bool {
	if !c.commit() {
		return false
	}
	c.prepareToBlock()

	ctx, cancel := context.WithTimeout(c.srv.ctx, loginTime)
	defer cancel()

	_, err := c.srv.Accounts.Login(ctx, c.host(), c.user.Name, string(password))
	c.counts[authCmds]++
	if errors.Is(err, access.ErrWrongLogin) {
		c.counts[authErrors]++
	}
	return err == nil
}
