package api

import (
	"context"
	"errors"
	"iter"
	"maps"
	"time"

	"qserver/storage"
	"qserver/storage/settings"
)

// fullStore has the methods that were added after Store was released.
type fullStore interface {
	EachSettings() iter.Seq2[settings.Scope, settings.Values]
	SettingsFor(of settings.Scope) map[settings.Scope]settings.Values
	ScheduleByName(name string) (storage.Schedule, bool)
	PausedPatterns() []storage.PausedPattern
	PausedQueue(name []byte) (storage.QueueStats, bool)
	RetryGroups(name []byte) (groups []storage.RetryGroup, complete bool)
	TracksAllRetries(name []byte) bool
	FailureGroups() []storage.FailureGroup
	MessageGroups(name []byte, limit int) (groups []storage.MessageGroup, complete bool, err error)
	MessageInGroup(name []byte, group string, id uint64, most int) (storage.Message, error)
	CancelAction(id string) error
	SelectMessages(ctx context.Context, name []byte, state storage.MessageState, f storage.MessageFilter) (int64, string, error)
	PurgeSelected(name []byte, token string) (storage.Purged, error)
	Now() time.Time
}

var _ fullStore = (*storage.Store)(nil)

// asFullStore returns st as a fullStore, with fallbacks for any methods that it lacks.
func asFullStore(st Store) fullStore {
	if full, ok := st.(fullStore); ok {
		return full
	}
	return partialStore{st}
}

// now returns the store's time. Compare the store's timestamps with it, because time.Now differs on a node with a wrong
// clock.
func (h *Handler) now() time.Time { return asFullStore(h.Store).Now() }

// partialStore adapts a custom Store that was written for an earlier release. Most methods call the Store's own if it
// has one, and otherwise fall back to the older methods or an empty result.
type partialStore struct{ Store }

// EachSettings iterates over the queues and patterns that have settings. The fallback loads them all at once.
func (s partialStore) EachSettings() iter.Seq2[settings.Scope, settings.Values] {
	if st, ok := s.Store.(interface {
		EachSettings() iter.Seq2[settings.Scope, settings.Values]
	}); ok {
		return st.EachSettings()
	}

	return maps.All(s.AllSettings())
}

// SettingsFor returns the settings that can affect a queue or pattern. The fallback returns all settings.
func (s partialStore) SettingsFor(of settings.Scope) map[settings.Scope]settings.Values {
	if st, ok := s.Store.(interface {
		SettingsFor(settings.Scope) map[settings.Scope]settings.Values
	}); ok {
		return st.SettingsFor(of)
	}

	return s.AllSettings()
}

// ScheduleByName looks up a recurring job. The fallback searches the list of all of them.
func (s partialStore) ScheduleByName(name string) (storage.Schedule, bool) {
	if st, ok := s.Store.(interface {
		ScheduleByName(string) (storage.Schedule, bool)
	}); ok {
		return st.ScheduleByName(name)
	}

	for _, schedule := range s.Schedules() {
		if schedule.Name == name {
			return schedule, true
		}
	}

	return storage.Schedule{}, false
}

// PausedPatterns returns the paused patterns of queue names, or none if the wrapped store cannot list them.
func (s partialStore) PausedPatterns() []storage.PausedPattern {
	if st, ok := s.Store.(interface {
		PausedPatterns() []storage.PausedPattern
	}); ok {
		return st.PausedPatterns()
	}

	return nil
}

// PausedQueue returns the name and pause of a queue, which need not exist. It returns false if it is not paused, or the
// wrapped store cannot tell.
func (s partialStore) PausedQueue(name []byte) (storage.QueueStats, bool) {
	if st, ok := s.Store.(interface {
		PausedQueue([]byte) (storage.QueueStats, bool)
	}); ok {
		return st.PausedQueue(name)
	}

	return storage.QueueStats{}, false
}

// TracksAllRetries reports whether RetryGroups accounts for every pending retry of the queue.
func (s partialStore) TracksAllRetries(name []byte) bool {
	_, complete := s.RetryGroups(name)
	return complete
}

// RetryGroups returns a queue's pending retries, grouped by error, and whether that list is complete. The fallback is
// an empty, incomplete list.
func (s partialStore) RetryGroups(name []byte) ([]storage.RetryGroup, bool) {
	if st, ok := s.Store.(interface {
		RetryGroups([]byte) ([]storage.RetryGroup, bool)
	}); ok {
		return st.RetryGroups(name)
	}

	return nil, false
}

// FailureGroups returns the recent failures of jobs that were acked, grouped by queue, job class and error, or none if
// the wrapped store cannot list them.
func (s partialStore) FailureGroups() []storage.FailureGroup {
	if st, ok := s.Store.(interface{ FailureGroups() []storage.FailureGroup }); ok {
		return st.FailureGroups()
	}
	return nil
}

// MessageGroups returns up to limit message groups of a queue, and whether those are all. The fallback is an empty,
// incomplete list.
func (s partialStore) MessageGroups(name []byte, limit int) ([]storage.MessageGroup, bool, error) {
	if st, ok := s.Store.(interface {
		MessageGroups([]byte, int) ([]storage.MessageGroup, bool, error)
	}); ok {
		return st.MessageGroups(name, limit)
	}

	return nil, false, nil
}

// MessageInGroup returns a message of a message group, with at most maxBytes of its body. The fallback ignores the
// group, and looks up the ID alone.
func (s partialStore) MessageInGroup(name []byte, group string, id uint64, maxBytes int) (storage.Message, error) {
	if st, ok := s.Store.(interface {
		MessageInGroup([]byte, string, uint64, int) (storage.Message, error)
	}); ok {
		return st.MessageInGroup(name, group, id, maxBytes)
	}

	return s.Message(name, id, maxBytes)
}

// CancelAction stops a bulk action. The fallback calls the older StopAction, and never returns an error.
func (s partialStore) CancelAction(id string) error {
	if st, ok := s.Store.(interface{ CancelAction(string) error }); ok {
		return st.CancelAction(id)
	}

	s.StopAction(id)
	return nil
}

// SelectMessages counts the messages that match filter. It returns no token for PurgeSelected, which this adapter does
// not support.
func (s partialStore) SelectMessages(
	ctx context.Context, name []byte, state storage.MessageState, filter storage.MessageFilter,
) (int64, string, error) {
	count, err := s.CountMessages(ctx, name, state, filter)
	return count, "", err
}

// PurgeSelected always fails, because SelectMessages hands out no tokens.
func (s partialStore) PurgeSelected([]byte, string) (storage.Purged, error) {
	return storage.Purged{}, badRequest{errors.New("this server has no selections: use expect")}
}

// Now returns the wrapped store's time, or the system time if that store has no clock.
func (s partialStore) Now() time.Time {
	if st, ok := s.Store.(interface{ Now() time.Time }); ok {
		return st.Now()
	}
	return time.Now()
}
