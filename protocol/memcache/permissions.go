package memcache

import (
	"fmt"
	"slices"
	"strconv"

	"qserver/access"
	"qserver/protocol/memcache/wire"
	"qserver/storage"
)

// permissionError is the error for a command whose user lacks a permission (an access.Permission).
type permissionError struct {
	user       string
	permission access.Permission
	queue      string // empty for all queues
}

// Error names the user, the permission and the queue. It truncates long names, so that the text fits the line buffers
// of clients.
func (r *permissionError) Error() string {
	queue := "all queues"
	if r.queue != "" {
		queue = "queue " + printable(r.queue)
	}

	return fmt.Sprintf("user %s lacks the right %s for %s; an operator can give it with qserver passwd -rights",
		printable(r.user), r.permission, queue)
}

// printable escapes the control and non-ASCII characters of name, and truncates the result to 64 bytes.
func printable(name string) string {
	quoted := strconv.QuoteToASCII(name)
	text := quoted[1 : len(quoted)-1] // without the quotes

	const maxLength = 64
	if len(text) > maxLength {
		return text[:maxLength-len("...")] + "..."
	}
	return text
}

// checkPermission returns a *permissionError unless the user has the permission for every queue in c.cmd.Key.
func (c *conn) checkPermission(permission access.Permission) error {
	permissions := c.permissions.Load()
	if permissions == nil { // the user is not restricted
		return nil
	}

	for name := range c.cmd.Key.Queues {
		if !permissions.MayBytes(permission, name) {
			return &permissionError{user: c.user.Name, permission: permission, queue: string(name)}
		}
	}
	return nil
}

// checkGlobalPermission returns a *permissionError unless the user has the permission for all queues.
func (c *conn) checkGlobalPermission(permission access.Permission) error {
	if c.permissions.Load().MayAll(permission, "") {
		return nil
	}
	return &permissionError{user: c.user.Name, permission: permission}
}

// permissionToStore returns the permission that a storage command, such as set or cas, needs for c.cmd.Key.
func (c *conn) permissionToStore(verb wire.Verb) access.Permission {
	// A retry restarts the job's attempts and may change its priority, so it needs Put, like a copy, as well as Take.
	if c.cmd.Key.RetriesInPlace() && c.checkPermission(access.Take) == nil {
		return access.Put
	}

	// Workers use cas to save their progress, and set to report a failure or their name.
	isWorkerCommand := verb == wire.VerbCas || c.cmd.Key.Options&(wire.OptFail|wire.OptWorker) != 0
	if isWorkerCommand {
		return access.Take
	}
	return access.Put
}

// permissionToGet returns the permission that a get of c.cmd.Key needs.
func (c *conn) permissionToGet() access.Permission {
	if c.cmd.Key.Options&wire.OptPeek != 0 {
		return access.See
	}

	// `get QUEUE/key=K/info` returns a job's state but not its body, so either See or Put suffices. Require Put only of
	// a user who lacks See. The same goes for a batch's status.
	if c.cmd.Key.Options&wire.OptKey != 0 || c.cmd.Key.NamesCallback() {
		if c.checkPermission(access.See) == nil {
			return access.See
		}
		return access.Put
	}

	return access.Take
}

// maySeeStats reports whether the user may see the statistics of q.
func (c *conn) maySeeStats(q *storage.QueueStats) bool {
	return c.permissions.Load().May(access.Count, q.Name)
}

// readOnlyInsteadOf returns the error with which a slave, or a follower without a leader, would refuse the denied
// command anyway. It returns nil if the denial stands. Such a server may have missed a change of permissions, and a
// denial would end a client that the master or leader accepts.
func (c *conn) readOnlyInsteadOf(denied *permissionError) error {
	changesQueue := denied.permission == access.Put || denied.permission == access.Take || denied.permission == access.Maintain
	if !changesQueue {
		return nil
	}

	master := c.srv.Store.Master()
	if master == "" {
		return nil
	}
	if c.srv.Cluster != nil {
		return c.explainNoLeader(&storage.ReadOnlyError{})
	}
	return &storage.ReadOnlyError{Master: master}
}

// replyDenied counts, logs and replies to a command whose user lacks a permission.
func (c *conn) replyDenied(denied *permissionError) {
	c.counts[cmdDenied]++
	c.srv.warnRateLimited(denied.user, "command refused: its user lacks the right",
		"user", denied.user, "right", denied.permission, "queue", denied.queue, "peer", c.peer,
		"advice", "grant it with qserver passwd -rights")

	if c.cmd.Protocol == wire.Binary {
		c.replyBinaryError(wire.StatusNotAllowed, denied.Error())
		return
	}
	c.replyTextError("CLIENT_ERROR " + denied.Error() + "\r\n")
}

// permissionRevoked reports whether the user has lost the permission to take from a queue that the connection is
// waiting on. c.pendingGet must not be nil.
func (c *conn) permissionRevoked() bool {
	permissions := c.permissions.Load()
	if permissions == nil { // the user is not restricted
		return false
	}

	isForbidden := func(queue []byte) bool { return !permissions.MayBytes(access.Take, queue) }
	return slices.ContainsFunc(c.pendingGet.queues, isForbidden)
}
