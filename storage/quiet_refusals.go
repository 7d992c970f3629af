package storage

import (
	"maps"
	"slices"
	"strings"
	"time"

	"qserver/storage/settings"
)

// QuietRefusals describes a queue's refused enqueues whose producer did not wait for a reply, and so may not know of
// the loss.
type QuietRefusals struct {
	Queue  string // need not exist; "" stands for all queues that are not named
	Count  int64
	Last   time.Time
	Reason string // of the last one
	Client string // that sent the last one
}

// Clients choose the names and reasons, so these limits keep the table below 64 KiB.
const (
	maxQuietQueues = 64
	maxQuietReason = 300             // bytes
	quietKept      = 5 * time.Minute // after which a queue's entry can make room for another
)

// quietRefusals is guarded by the index lock. Its entries are replaced, never changed, so readers can keep them.
type quietRefusals struct {
	total   int64
	byQueue map[string]*QuietRefusals
}

// CountQuietRefusal counts a refused enqueue whose producer does not wait for a reply. name may be invalid or empty. Do
// not call it for a refusal by a size or memory limit: the store counts those separately.
func (s *Store) CountQuietRefusal(name []byte, client, reason string) {
	shortReason := reason[:min(len(reason), maxQuietReason)]
	entry := &QuietRefusals{
		Queue:  string(name),
		Count:  1,
		Last:   s.Now(),
		Client: client,
		Reason: strings.Clone(shortReason), // a substring would keep all of a long reason in memory
	}

	s.indexMu.Lock()
	defer s.indexMu.Unlock()
	if s.quiet.byQueue == nil {
		s.quiet.byQueue = make(map[string]*QuietRefusals)
	}

	// If the name is invalid or the table is full, the refusal is counted under the name "".
	entry.Queue = s.quiet.keyFor(entry.Queue, entry.Last)
	if old := s.quiet.byQueue[entry.Queue]; old != nil {
		entry.Count += old.Count
	}
	s.quiet.byQueue[entry.Queue] = entry
	s.quiet.total++
}

// keyFor returns the key under which a queue's refusals are counted. A new name first clears out old entries.
// Invalid names, and those beyond the limit, share the key "".
func (r *quietRefusals) keyFor(name string, now time.Time) string {
	if r.byQueue[name] != nil {
		return name
	}

	maps.DeleteFunc(r.byQueue, func(_ string, old *QuietRefusals) bool {
		return now.Sub(old.Last) > quietKept
	})

	tableFull := len(r.byQueue) >= maxQuietQueues
	scope := settings.Scope{Name: name}
	if tableFull || scope.Check() != nil {
		return ""
	}
	return name
}

// QuietRefusalsWithoutQueue returns the refused no-reply enqueues for queues that do not exist, sorted by queue name.
// Those for an existing queue are in its QueueStats.
func (s *Store) QuietRefusalsWithoutQueue() (list []QuietRefusals) {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	names := slices.Sorted(maps.Keys(s.quiet.byQueue))
	for _, name := range names {
		if s.existingQueueLocked([]byte(name)) == nil {
			list = append(list, *s.quiet.byQueue[name])
		}
	}
	return list
}
