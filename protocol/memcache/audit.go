package memcache

// Change describes a command that removes or redrives messages on an operator's behalf, for the audit log.
type Change struct {
	User, Address string
	Action        string // "purge", "delete" or "redrive"
	Queue         string // empty for all queues
	Detail        string
	Err           error // nil if the change succeeded
}

// audit passes a change and its error, if any, to Server.Audit, which may block.
func (c *conn) audit(action string, queue []byte, detail string, err error) {
	if c.srv.Audit == nil {
		return
	}

	c.prepareToBlock()
	c.srv.Audit(Change{
		User:    c.user.Name,
		Address: c.peer,
		Action:  action,
		Queue:   string(queue),
		Detail:  detail,
		Err:     err,
	})
}
