package server

import (
	"qserver/internal/apitypes"
	"qserver/protocol/memcache"
)

// auditCommand adds a command of the memcached port to the audit log. The audit log does its own locking.
func (s *instance) auditCommand(change memcache.Change) {
	result := "ok"
	if change.Err != nil {
		result = change.Err.Error()
	}

	record := s.web.Record
	if change.Routine {
		record = s.web.RecordRoutine
	}
	record(apitypes.Change{
		Who:    change.User,
		From:   change.Address,
		Via:    "memcached",
		Do:     change.Action,
		Queue:  change.Queue,
		Text:   change.Detail,
		Result: result,
	})
}
