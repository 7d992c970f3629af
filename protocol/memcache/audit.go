package memcache

// Change describes a command that removes or redrives messages on an operator's behalf, for the audit log.
type Change struct {
	User, Address string
	Action        string // "purge", "delete" or "redrive"
	Queue         string // empty for all queues
	Detail        string
	Err           error // nil if the change succeeded
}

// auditAndCheck passes a change to Server.Audit, which may block, and reports whether err is nil. If not, it replies
// with the error.
func (c *conn) auditAndCheck(action string, queue []byte, detail string, err error) bool {
	if c.srv.Audit != nil {
		c.prepareToBlock()
		c.srv.Audit(Change{c.user.Name, c.peer, action, string(queue), detail, err})
	}
	if err != nil {
		c.replyStoreError(err)
	}
	return err == nil
}
