package storage

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"time"

	"qserver/storage/queue"
	"qserver/storage/settings"
)

// Setting is one setting of a queue, and where its value comes from.
type Setting struct {
	Name, Value string
	From        string // "queue", "pattern mail.*" or "default"
}

// Settings returns the effective settings of a queue or a prefix, and where each value comes from. It omits
// group_rate until its data format is active: a script that copies the list must neither activate that format nor fail
// on an older server.
func (s *Store) Settings(scope settings.Scope) []Setting {
	s.indexMu.Lock()
	format := s.ix.Format()
	scopes := s.ix.Scopes(scope)
	explicit := make([]settings.Values, len(scopes))
	for i := range scopes {
		explicit[i] = s.ix.OwnSettings(scopes[i])
	}
	s.indexMu.Unlock()

	defaults := settings.Values{
		Has:         settings.All,
		Wait:        s.opts.Wait,
		DedupWindow: s.opts.DedupWindow,
		Priority:    DefaultPriority,
		Backoff:     settings.DefaultBackoff,
	}

	var effective []Setting
	for _, name := range settings.Names() {
		setting, found := firstExplicitSetting(name, scopes, explicit)
		if !found && name == "group_rate" && format < queue.Format5 {
			continue
		}
		if !found {
			setting = Setting{Name: name, Value: defaults.Text(name), From: "default"}
		}
		effective = append(effective, setting)
	}
	return effective
}

// firstExplicitSetting returns the named setting of the first scope that sets it. explicit has each scope's values.
func firstExplicitSetting(name string, scopes []settings.Scope, explicit []settings.Values) (_ Setting, found bool) {
	for i, scope := range scopes {
		text := explicit[i].Text(name)
		if text == "" {
			continue
		}

		from := "queue"
		if scope.Prefix {
			from = "pattern " + scope.String()
		}
		return Setting{Name: name, Value: text, From: from}, true
	}
	return Setting{}, false
}

// AllSettings returns the explicit settings of every queue and prefix that has any.
func (s *Store) AllSettings() map[settings.Scope]settings.Values {
	return maps.Collect(s.EachSettings())
}

// EachSettings iterates over a snapshot of AllSettings.
func (s *Store) EachSettings() iter.Seq2[settings.Scope, settings.Values] {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()
	return s.ix.SettingsSnapshot()
}

// SettingsFor returns the explicit settings of a queue or prefix, and those of each pattern that matches it.
func (s *Store) SettingsFor(target settings.Scope) map[settings.Scope]settings.Values {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	found := make(map[settings.Scope]settings.Values)
	for _, scope := range s.ix.Scopes(target) {
		found[scope] = s.ix.OwnSettings(scope)
	}
	return found
}

// PausedPattern is a pattern and its own pause.
type PausedPattern struct {
	Scope settings.Scope
	Pause settings.Pause
}

// PausedPatterns returns the patterns that are paused, by name.
func (s *Store) PausedPatterns() (paused []PausedPattern) {
	now, _ := s.clock()
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	s.ix.PausedPatterns(now, func(scope settings.Scope, pause settings.Pause) {
		paused = append(paused, PausedPattern{Scope: scope, Pause: pause})
	})
	return paused
}

// PausedQueue returns the name and pause of a queue, which need not exist. ok is false if it is not paused.
func (s *Store) PausedQueue(name []byte) (stats QueueStats, ok bool) {
	now, _ := s.clock()
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	rules := s.ix.RulesFor(name)
	if rules == nil {
		return QueueStats{}, false
	}

	stats = QueueStats{Name: string(name), Pause: rules.Pause(now)}
	paused := stats.Pause.Enqueue || stats.Pause.Reserve
	return stats, paused
}

// maxReasonBytes is the limit on a pause's reason and on its author, in bytes.
const maxReasonBytes = 200

// ErrBadReason is returned for a pause whose texts are too long.
var ErrBadReason = fmt.Errorf("the reason and the author of a pause may have at most %d bytes each", maxReasonBytes)

// ChangeSettings changes the explicit settings of a queue or prefix, including its pause, and commits. It creates a
// queue that does not exist. change edits a copy of the current settings, and is called again if they change
// concurrently. If it fails, nothing changes, and its error is returned as it is.
func (s *Store) ChangeSettings(scope settings.Scope, change func(*settings.Values) error) error {
	if err := s.checkSettingsScope(scope); err != nil {
		return err
	}

	sess := s.internalSession()
	for {
		s.indexMu.Lock()
		old := s.ix.OwnSettings(scope)
		s.indexMu.Unlock()

		updated, err := editedSettings(old, change)
		if err != nil {
			return err
		}

		stored, err := sess.storeSettings(scope, old, updated)
		if errors.Is(err, errNeedsFormat5) {
			err = s.activateGroupRate() // the next round stores the settings
		}
		if err != nil {
			return err
		}
		if stored {
			return sess.Commit()
		}
	}
}

// errNeedsFormat5 says that nothing but the data format keeps storeSettings from succeeding. An activation cannot be
// undone, so it comes after all other checks.
var errNeedsFormat5 = errors.New("the settings need data format 5")

// activateGroupRate activates the data format of group_rate. An ErrOldFormat names the setting.
func (s *Store) activateGroupRate() error {
	err := s.activateFormat(queue.Format5)
	if errors.Is(err, ErrOldFormat) {
		return fmt.Errorf("group_rate is %w", err)
	}
	return err
}

// checkSettingsScope returns an error if a scope is invalid, or names a new queue that may not be created.
func (s *Store) checkSettingsScope(scope settings.Scope) error {
	if err := scope.Check(); err != nil {
		return err
	}

	_, exists := s.Queue([]byte(scope.Name))
	namesNewQueue := !scope.Prefix && !exists
	if namesNewQueue {
		return s.checkQueueName([]byte(scope.Name))
	}
	return nil
}

// editedSettings applies change to a copy of values, and returns that copy. It fails with ErrBadReason if the reason or
// author of the resulting pause is too long.
func editedSettings(values settings.Values, change func(*settings.Values) error) (settings.Values, error) {
	if err := change(&values); err != nil {
		return settings.Values{}, err
	}

	// A pause that stops nothing is removed, together with its reason.
	if !values.Pause.Enqueue && !values.Pause.Reserve {
		values.Has &^= settings.HasPause
		values.Pause = settings.Pause{}
	}

	if len(values.Pause.Reason) > maxReasonBytes || len(values.Pause.By) > maxReasonBytes {
		return settings.Values{}, ErrBadReason
	}
	return values, nil
}

// storeSettings stages the record that changes a scope's settings from old to updated. stored is false if the settings
// no longer equal old. The caller must commit.
func (sess *Session) storeSettings(scope settings.Scope, old, updated settings.Values) (stored bool, err error) {
	s := sess.store
	if err := sess.lockIndexForOneRecord(); err != nil {
		return false, err
	}
	defer s.unlockIndex()

	if err := s.checkAcceptsChangesLocked(); err != nil {
		return false, err
	}

	isNewScope := old.Has == 0 // Has is the bit set of the settings that have a value
	switch {
	case s.ix.OwnSettings(scope) != old: // someone else has changed them
		return false, nil
	case updated == old:
		// Nothing changes, but these settings may come from an uncommitted record. Make the later Commit wait for it.
		sess.awaitOnCommitLocked(s.stagedLSN)
		return true, nil
	case isNewScope && !s.settingsFitLocked(scope):
		return false, ErrNoMemory
	case updated.Has&settings.HasGroupRate != 0 && s.ix.Format() < queue.Format5:
		return false, errNeedsFormat5
	}

	// Settings for a single queue create it if it is missing.
	if !scope.Prefix {
		if _, createOp, isNew := s.ix.ProposeCreate([]byte(scope.Name)); isNew {
			sess.stageLocked(&createOp, nil)
		}
	}

	op := s.ix.ProposeSettings(scope, updated)
	sess.stageLocked(&op, nil)
	return true, nil
}

// DefaultWait returns how long a get of this queue waits if its client specifies no timeout. That is the queue's wait
// setting, or the given duration if the queue has none.
func (s *Store) DefaultWait(name []byte, fallback time.Duration) time.Duration {
	if !s.ix.WaitsSet() { // saves taking the lock if no queue has the setting
		return fallback
	}

	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	if rules := s.ix.RulesFor(name); rules != nil && rules.Has&settings.HasWait != 0 {
		return rules.Wait
	}
	return fallback
}

// applyQueueDefaults fills in the fields of req that the client omitted (req.Unset) from the queue's settings. It
// returns the queue's dedup window, or window if the queue has none.
func applyQueueDefaults(req *PutRequest, rules *queue.Rules, nowMS int64, window time.Duration) time.Duration {
	if req.Unset&UnsetDelay != 0 {
		req.Delay = rules.Delay
	}
	if req.Unset&UnsetPriority != 0 && rules.Has&settings.HasPriority != 0 {
		req.Priority = rules.Priority
	}
	if req.Unset&UnsetExpire != 0 && rules.TTL > 0 {
		req.Expire = time.UnixMilli(nowMS).Add(rules.TTL)
	}

	if rules.Has&settings.HasDedupWindow != 0 {
		return rules.DedupWindow
	}
	return window
}
