package memcache

import "qserver/protocol/memcache/wire"

// Memcached libraries reconnect silently, and many hide errors. A client that logs in only once therefore loses its
// jobs unnoticed after a failover. The functions in this file tell the operator, and the client if possible.

const (
	notLoggedIn = "the client has not logged in"
	loginAdvice = "make it log in on every connect; see docs/access.md#memcached-logins"
)

// reportMissingLogin counts and logs a command that was refused for lack of a login. quiet means that its client may
// never read the error.
func (c *conn) reportMissingLogin(verb wire.Verb, quiet bool) {
	if isGet(verb) {
		c.srv.warnRateLimited(noSubject, "refused a get from a client that has not logged in",
			"peer", c.peer, "advice", loginAdvice)
		return
	}
	if !isWrite(verb) {
		return // clients send stats or version to find out whether they must log in
	}

	c.counts[cmdDenied]++
	c.srv.warnRateLimited(c.host(), "refused a write from a client that has not logged in",
		"peer", c.peer, "noreply", quiet, "advice", loginAdvice)
	if !quiet {
		return
	}

	if isEnqueue(verb) {
		// A stranger must not trigger a warning about any particular queue.
		c.srv.Store.CountQuietRefusal(nil, c.peer, notLoggedIn+": "+loginAdvice)
	}

	c.endWithReset()
}

// isEnqueue reports whether verb is normally used to enqueue.
func isEnqueue(verb wire.Verb) bool {
	switch verb {
	case wire.VerbSet, wire.VerbAdd, wire.VerbReplace, wire.VerbAppend, wire.VerbPrepend, wire.VerbMetaSet:
		return true
	}
	return false
}

// isWrite reports whether verb changes a queue, other than by reserving a message.
func isWrite(verb wire.Verb) bool {
	switch verb {
	case wire.VerbCas, wire.VerbDelete, wire.VerbTouch, wire.VerbIncr, wire.VerbDecr, wire.VerbFlush,
		wire.VerbFlushAll, wire.VerbMetaDelete, wire.VerbMetaArithmetic:
		return true
	}
	return isEnqueue(verb)
}

// isQuietWrite reports whether cmd, a text or meta write whose arguments are still unparsed, has noreply or the flag q.
func isQuietWrite(cmd *wire.Command) bool {
	args := cmd.Args
	marker := "noreply"

	switch cmd.Verb {
	case wire.VerbMetaSet, wire.VerbMetaDelete, wire.VerbMetaArithmetic:
		marker = "q"
	}
	if cmd.Verb != wire.VerbFlushAll {
		_, args = wire.CutWord(args) // the key could be named like the marker
	}

	for word, rest := wire.CutWord(args); len(word) > 0; word, rest = wire.CutWord(rest) {
		if string(word) == marker {
			return true
		}
	}
	return false
}
