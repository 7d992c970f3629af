package api

import (
	"qserver/internal/apitypes"
	"qserver/storage/formataudit"
)

// auditActivation returns a function to defer around a change that may activate a data format. If it has, the function
// adds an audit entry that names the sender, whatever the sender's permissions are. feature is what needs the format.
func (r *request) auditActivation(feature string) func() {
	return formataudit.Watch(r.store, feature, func(text string) {
		r.handler.Audit.Add(apitypes.Change{
			Who:    r.user.Name,
			From:   r.RemoteAddr,
			Via:    r.UserAgent(),
			Do:     formataudit.Action,
			Queue:  r.scope.String(),
			Text:   text,
			Result: "ok",
		})
	})
}
