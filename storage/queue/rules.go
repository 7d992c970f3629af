package queue

import (
	"iter"
	"strings"
	"unsafe"

	"qserver/storage/settings"
)

// Rules are the effective settings of a queue. Its own settings override those of patterns (name prefixes), and a
// longer pattern overrides a shorter one. For example, the queue "mail.eu" overrides the prefix "mail.", which
// overrides the prefix "m". Queues without their own settings share the Rules of their pattern.
type Rules struct {
	settings.Values
	pauses []settings.Pause // of the queue and of its patterns; all of them apply
}

// Pause combines all pauses that are active at now, in Unix ms. Until is when the first of them ends.
func (r *Rules) Pause(now int64) settings.Pause {
	var combined settings.Pause
	for _, pause := range r.pauses {
		hasEnd := pause.Until != 0
		if hasEnd && pause.Until <= now {
			continue // it has expired
		}

		isFirstActive := !combined.Enqueue && !combined.Reserve
		if isFirstActive {
			combined = pause
			continue
		}

		combined.Enqueue = combined.Enqueue || pause.Enqueue
		combined.Reserve = combined.Reserve || pause.Reserve
		endsSooner := hasEnd && pause.Until < combined.Until
		if combined.Until == 0 || endsSooner {
			combined.Until = pause.Until
		}
	}

	return combined
}

// rulesOver combines a scope's own settings with the inherited rules, which may be nil. Its own settings win, but the
// pauses of both apply.
func rulesOver(own settings.Values, inherited *Rules) *Rules {
	rules := &Rules{Values: own}
	if own.Has&settings.HasPause != 0 {
		rules.pauses = append(rules.pauses, own.Pause)
	}

	if inherited != nil {
		rules.Values = own.Over(&inherited.Values)
		rules.pauses = append(rules.pauses, inherited.pauses...)
	}

	return rules
}

// ruleTable holds all settings, including staged ones. It is nil until the first setting. ruleTable.forQueue and
// ruleTable.ownSettings accept a nil receiver, as does any method that uses the table only after they have found a
// rule.
type ruleTable struct {
	queues   sortedMap[string, *settings.Values]
	byPrefix sortedMap[string, *prefixConfig] // by prefix
	version  uint32                           // incremented by each change, which invalidates the queues' cached rules
	gates

	cleanupCursor string // ProposeForget continues at this prefix

	repeaters repeaters // here because only queues with rules have suspects
}

func newRuleTable() *ruleTable {
	return &ruleTable{
		queues:   newSortedMap[string, *settings.Values](),
		byPrefix: newSortedMap[string, *prefixConfig](),
		gates:    newGates(),
	}
}

// prefixConfig holds the settings and the effective rules of one pattern, a prefix of queue names.
type prefixConfig struct {
	explicitSettings settings.Values
	rules            *Rules
}

// longestPattern returns the longest prefix of name that has settings and fewer than shorterThan bytes, together with
// those settings. pattern is nil if there is none. For example, given settings for "m" and "mail.", the name "mail.eu"
// yields "mail.", or "m" if shorterThan is 5.
func (t *ruleTable) longestPattern(name string, shorterThan int) (prefix string, pattern *prefixConfig) {
	if shorterThan == 0 {
		return "", nil
	}

	name = name[:min(len(name), shorterThan-1)]
	for {
		// A prefix of name sorts at or before it, so try the nearest such pattern.
		prefix, pattern = t.patternAtOrBefore(name)
		if pattern == nil {
			return "", nil
		}
		if strings.HasPrefix(name, prefix) {
			return prefix, pattern
		}

		// Only the part that name shares with this pattern can still match. A longer match would sort after it.
		shared := 0
		for shared < len(prefix) && prefix[shared] == name[shared] {
			shared++
		}
		name = name[:shared]
	}
}

// patternAtOrBefore returns the last pattern whose prefix does not sort after name, or nil.
func (t *ruleTable) patternAtOrBefore(name string) (prefix string, pattern *prefixConfig) {
	entriesOf(t.byPrefix).Descend(name, func(key string, value *prefixConfig) (more bool) {
		prefix = key
		pattern = value
		return false
	})

	return prefix, pattern
}

// resolve computes the effective settings of the named queue, or returns nil if none apply.
func (t *ruleTable) resolve(name string) *Rules {
	var inherited *Rules
	shorterThan := len(name) + 1 // the whole name counts as a prefix too
	if settings.IsControlQueue(name) {
		inherited = t.controlRules(name, shorterThan)
	} else if _, pattern := t.longestPattern(name, shorterThan); pattern != nil {
		inherited = pattern.rules
	}

	if own, ok := t.queues.Get(name); ok {
		return rulesOver(*own, inherited)
	}
	return inherited
}

// controlRules returns the settings that a control queue inherits from the prefixes of its name with fewer than
// shorterThan bytes, or nil. It cannot use a pattern's cached rules, because such a queue is exempt from some patterns.
func (t *ruleTable) controlRules(name string, shorterThan int) *Rules {
	prefix, pattern := t.longestPattern(name, shorterThan)
	scope := settings.Scope{Name: name}
	if pattern == nil || scope.Exempt(prefix) {
		return nil
	}

	inherited := t.controlRules(name, len(prefix))
	return rulesOver(pattern.explicitSettings, inherited)
}

// set replaces the settings of one scope, which is a queue or a prefix of queue names. Empty values delete them.
func (t *ruleTable) set(scope settings.Scope, values settings.Values) {
	t.version++ // invalidates the rules that the queues have cached

	isEmpty := values.Has == 0
	switch {
	case !scope.Prefix && isEmpty:
		t.queues.Delete(scope.Name)
	case !scope.Prefix:
		t.queues.Set(scope.Name, &values)
	case isEmpty:
		t.byPrefix.Delete(scope.Name)
	default:
		t.byPrefix.Set(scope.Name, &prefixConfig{explicitSettings: values})
	}

	if scope.Prefix {
		t.rebuildPatterns(scope)
	}
}

// rebuildPatterns passes a change in the settings of a prefix on to the longer prefixes that inherit them. For example,
// a change to "mail." recomputes the rules of "mail." and then those of "mail.eu.". One pass in key order is enough,
// because a prefix sorts before all that inherit from it.
func (t *ruleTable) rebuildPatterns(scope settings.Scope) {
	entriesOf(t.byPrefix).Ascend(scope.Name, func(name string, pattern *prefixConfig) bool {
		if !strings.HasPrefix(name, scope.Name) {
			return false
		}

		var inherited *Rules
		shorterThan := len(name) // excludes the pattern itself
		if _, parent := t.longestPattern(name, shorterThan); parent != nil {
			inherited = parent.rules
		}

		pattern.rules = rulesOver(pattern.explicitSettings, inherited)
		return true
	})
}

// scopeCost returns the approximate memory of a scope's settings, in bytes.
func scopeCost(scope settings.Scope, values *settings.Values) int64 {
	if values.Has == 0 {
		return 0 // nothing is set, so nothing is stored
	}

	const overheadBytes = 200
	structBytes := int64(unsafe.Sizeof(Rules{}) + unsafe.Sizeof(*values))
	textBytes := int64(len(scope.Name) + len(values.Pause.Reason) + len(values.Pause.By))
	return structBytes + overheadBytes + textBytes
}

// setRules replaces the settings of one scope, which is a queue or a prefix of queue names. It does not visit all the
// affected queues, of which there may be very many: each looks up its settings again when it next needs them.
func (ix *Index) setRules(scope settings.Scope, values settings.Values) {
	if ix.rules == nil {
		ix.rules = newRuleTable()
	}
	if values.Has&settings.HasWait != 0 {
		ix.waitsSet.Store(true) // remember that some scope has had a wait setting
	}

	old := ix.rules.ownSettings(scope)
	ix.catalog.bytes.created += scopeCost(scope, &values) - scopeCost(scope, &old) // the change in memory use

	ix.rules.set(scope, values)
	ix.recheckScope(scope)
}

// recheckScope gives the gets that wait on the queues in scope another try, after their settings have changed. For
// example, a pause may have been lifted or a limit raised.
func (ix *Index) recheckScope(scope settings.Scope) {
	if scope.Prefix {
		for q := range ix.rules.blocked {
			if strings.HasPrefix(q.Name, scope.Name) {
				ix.rules.scheduleRecheck(q)
			}
		}
		return
	}

	if q := ix.catalog.byName[scope.Name]; q != nil {
		// An empty, idle queue is deleted unless it has settings. Count the change as a use, so that removing the
		// settings does not delete the queue at once.
		q.lastUsed = ix.now
		ix.rules.scheduleRecheck(q)
	}
}

// RulesOf returns the effective settings of q, or nil if none apply.
func (ix *Index) RulesOf(q *Queue) *Rules { return ix.rules.forQueue(q) }

// forQueue returns the rules of q, or nil if nothing is set.
func (t *ruleTable) forQueue(q *Queue) *Rules {
	if t == nil {
		return nil
	}
	return t.cachedRules(q)
}

// cachedRules returns the rules that q has cached, and first recomputes them if any setting has changed since.
func (t *ruleTable) cachedRules(q *Queue) *Rules {
	if q.rulesVersion != t.version {
		q.rules = t.resolve(q.Name)
		q.rulesVersion = t.version
	}

	return q.rules
}

var noSettings settings.Values

// settingsOf returns the effective settings of q. The result is never nil, and must not be modified.
func (t *ruleTable) settingsOf(q *Queue) *settings.Values {
	if rules := t.forQueue(q); rules != nil {
		return &rules.Values
	}
	return &noSettings
}

// WaitsSet reports whether this index has ever had a setting for how long a get waits. Unlike the other methods, it
// needs no lock.
func (ix *Index) WaitsSet() bool { return ix.waitsSet.Load() }

// RulesFor returns the effective settings of the named queue, which need not exist, or nil if none apply.
func (ix *Index) RulesFor(name []byte) *Rules {
	if ix.rules == nil {
		return nil
	}

	if q := ix.Created(name); q != nil {
		return ix.rules.forQueue(q)
	}
	return ix.rules.resolve(string(name))
}

// Full reports whether the given number of live messages or of body bytes exceeds the queue's limits.
func (r *Rules) Full(items, bytes int64) bool {
	// A limit of 0 means none.
	tooManyItems := r.MaxItems > 0 && items > r.MaxItems
	tooManyBytes := r.MaxBytes > 0 && bytes > r.MaxBytes
	return tooManyItems || tooManyBytes
}

// ProposeSettings returns the Op that replaces the settings of one scope. They take effect at once, before the Op is
// applied.
func (ix *Index) ProposeSettings(scope settings.Scope, values settings.Values) Op {
	ix.setRules(scope, values)

	return Op{
		Kind:   KindSettings,
		Staged: true,
		Name:   []byte(scope.Name),
		Prefix: scope.Prefix,
		Value:  settings.Append(nil, &values),
	}
}

// applySettings replaces the settings of a queue or prefix with those in op, a KindSettings record.
func (ix *Index) applySettings(op *Op) {
	if op.proposedLocally() {
		return // ProposeSettings has done it
	}

	values, err := settings.Decode(op.Value)
	if err != nil {
		return // cannot happen: DecodeHead has validated it
	}

	scope := settings.Scope{Name: string(op.Name), Prefix: op.Prefix}
	ix.setRules(scope, values)
}

// RestoreSettings adds the settings of a scope that were read from the tree. Call it before RestoreQueue.
func (ix *Index) RestoreSettings(scope settings.Scope, values settings.Values) {
	ix.setRules(scope, values)
}

// OwnSettings returns the settings that were set on scope itself, without inherited ones.
func (ix *Index) OwnSettings(scope settings.Scope) settings.Values {
	return ix.rules.ownSettings(scope)
}

// ownSettings returns the settings that were set explicitly on scope, without inherited ones. t may be nil.
func (t *ruleTable) ownSettings(scope settings.Scope) settings.Values {
	if t == nil {
		return settings.Values{}
	}

	if scope.Prefix {
		if pattern, ok := t.byPrefix.Get(scope.Name); ok {
			return pattern.explicitSettings
		}
		return settings.Values{}
	}

	if own, ok := t.queues.Get(scope.Name); ok {
		return *own
	}
	return settings.Values{}
}

// Scopes returns the given scope, followed by the patterns that apply to it. Each overrides those after it.
func (ix *Index) Scopes(scope settings.Scope) []settings.Scope {
	scopes := []settings.Scope{scope}
	if ix.rules == nil {
		return scopes
	}

	shorterThan := len(scope.Name)
	if !scope.Prefix {
		shorterThan++ // a queue also matches a prefix that equals its name
	}

	for {
		prefix, pattern := ix.rules.longestPattern(scope.Name, shorterThan)
		if pattern == nil || scope.Exempt(prefix) {
			return scopes
		}

		scopes = append(scopes, settings.Scope{Name: prefix, Prefix: true})
		shorterThan = len(prefix)
	}
}

// SettingsSnapshot returns an iterator over every queue and prefix that has settings of its own. Taking the snapshot
// needs constant time, and it can be read without the index's lock.
func (ix *Index) SettingsSnapshot() iter.Seq2[settings.Scope, settings.Values] {
	table := ix.rules
	if table == nil {
		table = newRuleTable()
	}

	// The B-trees are copied lazily, on write.
	queues := entriesOf(table.queues).Copy()
	patterns := entriesOf(table.byPrefix).Copy()

	return func(yield func(settings.Scope, settings.Values) bool) {
		cursor := queues.Iter()
		for cursor.Next() {
			scope := settings.Scope{Name: cursor.Key()}
			if !yield(scope, *cursor.Value()) {
				return
			}
		}

		patterns.Scan(func(name string, pattern *prefixConfig) bool {
			return yield(settings.Scope{Name: name, Prefix: true}, pattern.explicitSettings)
		})
	}
}

// isPaused reports whether q is paused, directly or through a pattern.
func (t *ruleTable) isPaused(q *Queue, now int64) bool {
	rules := t.forQueue(q)
	if rules == nil {
		return false
	}

	return rules.Pause(now) != settings.Pause{}
}

// PausedPatterns calls use, in name order, for each pattern that has a pause of its own in effect at now (Unix ms).
func (ix *Index) PausedPatterns(now int64, use func(settings.Scope, settings.Pause)) {
	if ix.rules == nil {
		return
	}

	entriesOf(ix.rules.byPrefix).Scan(func(name string, pattern *prefixConfig) bool {
		pause := pattern.explicitSettings.Pause
		hasPause := pattern.explicitSettings.Has&settings.HasPause != 0
		inEffect := pause.Until == 0 || pause.Until > now // 0 means that it has no end
		if hasPause && inEffect {
			use(settings.Scope{Name: name, Prefix: true}, pause)
		}
		return true
	})
}
