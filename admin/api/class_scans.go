package api

import (
	"sync"
	"time"

	"qserver/internal/apitypes"
	"qserver/storage"
)

// Counting job classes reads messages, and the dashboard asks every few seconds. A scan is therefore reused while its
// messages are unchanged. A large one also survives the traffic of producers and workers for a short time, but never an
// operator's action.
const (
	scanLimit     = 100_000 // messages
	largeScan     = 2000
	largeScanLife = 10 * time.Second
	scanLife      = 30 * time.Second // a scanVersion misses some changes, such as an update by job key
	scanBytesKept = 2 << 20
)

// scanKey identifies a cached scan: which messages were read, and for what result.
type scanKey struct {
	queue   string
	state   storage.MessageState
	byError bool // the job classes are counted per error group; with Delayed, only retries are read

	// If sampleOf is set, the scan looks for one message of that job class in the error group named by group.
	sampleOf string
	group    uint64
}

// scanVersion changes when the messages of a scanKey do.
type scanVersion struct {
	messages, changeCount int64
	operator              struct {
		lastAction             string
		done, purged, leftDead int64
	}
}

// classScan is the cached result of a scan. Its scanKey decides whether backlog, byError or sample is set.
type classScan struct {
	backlog  apitypes.Backlog
	byError  map[uint64]apitypes.Breakdown
	sample   uint64
	outdated bool // messages have come or gone since

	version scanVersion
	at      time.Time
}

// bytes estimates the memory that s takes in the cache.
func (s *classScan) bytes() int {
	const (
		scanOverhead      = 800 // includes the key
		breakdownOverhead = 64
		classEntryBytes   = 24
	)

	size := scanOverhead
	add := func(breakdown apitypes.Breakdown) {
		size += breakdownOverhead + classEntryBytes*cap(breakdown.Classes)
		for _, class := range breakdown.Classes {
			size += len(class.Class)
		}
	}

	add(s.backlog.Breakdown)
	for _, breakdown := range s.byError {
		add(breakdown)
	}
	return size
}

type scanCache struct {
	mu    sync.Mutex // guards all
	scans map[scanKey]classScan
	bytes int
}

// get returns the cached scan for key, and whether it may be reused. current is the present version of the scanned
// messages. A large scan is costly, so it may briefly be reused when outdated, unless an operator caused the change.
func (c *scanCache) get(key scanKey, current scanVersion) (scan classScan, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	scan, ok = c.scans[key] // a miss yields an empty scan, which is never large
	scan.outdated = scan.version != current

	age := time.Since(scan.at)
	if !scan.outdated {
		return scan, ok && age < scanLife
	}

	large := min(scan.version.messages, current.messages) > largeScan
	noOperatorChange := scan.version.operator == current.operator
	toleratesChange := large && noOperatorChange
	return scan, toleratesChange && age < largeScanLife
}

// set caches a scan. If the cache would exceed scanBytesKept, all other scans are dropped.
func (c *scanCache) set(key scanKey, scan classScan) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if old, ok := c.scans[key]; ok {
		c.bytes -= old.bytes()
	}
	c.bytes += scan.bytes()

	if c.scans == nil || c.bytes > scanBytesKept {
		c.scans = make(map[scanKey]classScan)
		c.bytes = scan.bytes()
	}
	c.scans[key] = scan
}

// messagesIn returns how many of the queue's messages are in the given state.
func messagesIn(q *storage.QueueStats, state storage.MessageState) int64 {
	countByState := [...]int64{
		storage.Ready:    q.Ready,
		storage.Delayed:  q.Delayed,
		storage.Reserved: q.Reserved,
		storage.Dead:     q.Dead,
	}
	return countByState[state]
}

// versionOf returns a fingerprint of the messages that key selects. When it changes, a cached scan of them is outdated.
// The store does its own locking.
func (h *Handler) versionOf(key scanKey) scanVersion {
	q, _ := h.Store.Queue([]byte(key.queue))

	version := scanVersion{
		messages:    messagesIn(&q, key.state),
		changeCount: q.TotalItems + q.Gets + q.Returned,
	}
	if key.state == storage.Dead {
		version.changeCount = q.Died + q.DeadExpired // grows when messages become dead letters
	} else if key.byError { // the scan reads only retries
		version.messages = q.Retrying
		version.changeCount = q.Returned
	}

	// An operator's changes are kept apart, because they invalidate even a large scan at once.
	version.operator.purged = q.TotalPurged
	version.operator.leftDead = q.Died + q.DeadExpired - q.Dead // grows when dead letters are redriven or deleted
	for _, action := range h.Store.Actions() {
		if action.Queue == key.queue || action.To == key.queue {
			version.operator.lastAction = action.ID
			version.operator.done += action.Done
		}
	}
	return version
}

// cachedScan returns the result of scanning messages for their job classes, from the cache if possible. On a miss, it
// calls read to fill in a new result, and caches that. Requests share the result's maps and slices, and must not modify
// them.
//
// read runs without the cache's lock, but under Handler.readThrottle, which admits one reader of messages at a time. A
// caller that is already running under readThrottle would wait for itself.
func (r *request) cachedScan(key scanKey, read func(*classScan) error) (classScan, error) {
	version := r.handler.versionOf(key)
	if cached, ok := r.handler.scans.get(key, version); ok {
		return cached, nil
	}

	var scan classScan
	err := r.runThrottled(r.handler.readThrottle, func() (err error) {
		scan, err = r.handler.refreshScan(key, read)
		return err
	})
	return scan, err
}

// refreshScan calls read and caches its result, unless another request has done so while this one waited for its turn.
func (h *Handler) refreshScan(key scanKey, read func(*classScan) error) (classScan, error) {
	version := h.versionOf(key)
	if cached, ok := h.scans.get(key, version); ok {
		return cached, nil
	}

	scan := classScan{version: version}
	if err := read(&scan); err != nil {
		return scan, err
	}

	scan.at = time.Now()
	h.scans.set(key, scan)
	return scan, nil
}
