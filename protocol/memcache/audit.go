package memcache

import "qserver/storage/formataudit"

// Change describes a command for the audit log. It removes or redrives messages on an operator's behalf, or activates a
// data format.
type Change struct {
	User, Address string
	Action        string // "purge", "delete", "redrive", "batch cancel" or "activate format"
	Queue         string // empty for all queues
	Detail        string
	Err           error // nil if the change succeeded
	Routine       bool  // an application may do it often, so the log need not keep each one
}

// audit passes a change and its error, if any, to Server.Audit, which may block.
func (c *conn) audit(action string, queue []byte, detail string, err error) {
	c.auditChange(Change{Action: action, Queue: string(queue), Detail: detail, Err: err})
}

// auditChange is audit for a change that lacks only its sender.
func (c *conn) auditChange(change Change) {
	if c.srv.Audit == nil {
		return
	}

	c.prepareToBlock()
	change.User, change.Address = c.user.Name, c.peer
	c.srv.Audit(change)
}

// auditActivation returns a function to defer around a command that may activate a data format for feature. If the
// command has, the function audits that.
func (c *conn) auditActivation(feature string) func() {
	return formataudit.Watch(c.srv.Store, feature, func(text string) {
		c.audit(formataudit.Action, c.cmd.Key.Name, text, nil)
	})
}
