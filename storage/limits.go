package storage

import (
	"errors"
	"fmt"
	"math"

	"qserver/internal/value"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// The limits on a message, for every protocol. They apply once, when a client submits it. What the store has accepted
// is replayed, replicated, moved and enqueued by its recurring job whatever the limits are by then, so lowering a limit
// loses nothing.

// ErrTooLarge is wrapped by the error for a message whose body, trace or dedup key exceeds its limit.
var ErrTooLarge = errors.New("message too large")

// maxDedup is the longest dedup key in bytes. It covers any memcached command line and fits into a key of the tree.
const maxDedup = 8 << 10

// checkMessage returns an error if request may not be submitted to the named queue.
func (s *Store) checkMessage(name []byte, request *PutRequest) error {
	if !request.FromKey {
		if err := s.checkQueueName(name); err != nil {
			return err
		}
	}

	switch {
	case len(request.Trace) > queue.MaxTrace:
		return fmt.Errorf("%w: trace has %d bytes; it may have %d", ErrTooLarge, len(request.Trace), queue.MaxTrace)
	case len(request.Dedup) > maxDedup:
		return fmt.Errorf("%w: dedup has %d bytes; it may have %d", ErrTooLarge, len(request.Dedup), maxDedup)
	}

	return s.checkSize(int64(len(request.Body)))
}

// ErrBadOption is wrapped by the error for an invalid message group or job key, or for an option that cannot be
// combined with one.
var ErrBadOption = errors.New("invalid option")

// checkGroup validates the message group and group limit of an enqueue. The settings of the queue must already
// be filled into request.
func checkGroup(request *PutRequest) error {
	switch {
	case request.Group == "" && request.GroupLimit == 0:
		return nil
	case request.Group == "":
		return fmt.Errorf("%w: group_limit needs a group", ErrBadOption)
	case !request.GroupLimit.Valid():
		return fmt.Errorf("%w: group_limit is %d; it may be at most %d",
			ErrBadOption, request.GroupLimit, settings.MaxGroupLimit)
	case request.Priority > queue.MaxGroupPriority:
		return fmt.Errorf("%w: the priority is %d; in a group it may be at most %d",
			ErrBadOption, request.Priority, queue.MaxGroupPriority)
	}

	if err := value.CheckName([]byte(request.Group)); err != nil {
		return fmt.Errorf("%w: group: %w", ErrBadOption, err)
	}
	return nil
}

// checkSize returns an ErrTooLarge if a body of size bytes exceeds Options.MaxItemSize.
func (s *Store) checkSize(size int64) error {
	if size > s.opts.MaxItemSize {
		return fmt.Errorf("%w: the body has more than the %d bytes that -max-item-size allows",
			ErrTooLarge, s.opts.MaxItemSize)
	}
	return nil
}

// CheckSize returns the error that Enqueue would return for a body of size bytes, so that a caller can stop reading one
// early.
func (sess *Session) CheckSize(size int64) error { return sess.store.checkSize(size) }

// CountTooLarge counts an enqueue to the named queue that was refused as too large. That is up to the protocols, which
// refuse most such messages without calling Enqueue.
func (sess *Session) CountTooLarge(name []byte) {
	s := sess.store
	s.lockIndex()
	defer s.unlockIndex()

	s.ix.CountRefusal(s.existingQueueLocked(name))
	s.admission.tooLarge.Add(1)
}

// checkQueueName returns a settings.ErrName if workers could not address the named queue.
func (s *Store) checkQueueName(name []byte) error {
	if s.opts.CheckQueueName == nil {
		return nil
	}
	if err := s.opts.CheckQueueName(name); err != nil {
		return nameError{err}
	}
	return nil
}

// nameError is a settings.ErrName with its own text.
type nameError struct{ error }

func (nameError) Is(target error) bool { return target == settings.ErrName }

// catalogFullLocked reports whether the catalog, the memory for queues, settings and recurring jobs, is full, so that
// new queues and recurring jobs are refused. At the default Memory, 200,000 queues with names of 64 bytes must fit.
func (s *Store) catalogFullLocked() bool { return s.catalogBytesLocked() >= s.opts.maxCatalogBytes() }

// catalogBytesLocked returns the memory that queues, settings, recurring jobs and batches use, out of maxCatalogBytes.
func (s *Store) catalogBytesLocked() int64 {
	// An older version or a larger Memory may have accepted more recurring jobs or batches than their limits now allow.
	// Leave out the excess, so that it does not take the room of queues.
	excessRecurringJobBytes := max(0, s.ix.RecurringJobBytes()-s.opts.maxRecurringJobBytes())
	excessBatchBytes := max(0, s.ix.BatchBytes()-s.opts.maxBatchBytes())
	return s.ix.CatalogBytes() - excessRecurringJobBytes - excessBatchBytes
}

// maxRecurringJobBytes returns the memory limit for recurring jobs: half of what they share with queues and settings.
func (o *Options) maxRecurringJobBytes() int64 { return o.maxCatalogBytes() / 2 }

// checkRecurringJobMemoryLocked returns an ErrNoMemory if there is no memory to replace the recurring job old, which is
// nil for a new job, with updated.
//
// Recurring jobs have their own limit. They are also part of the catalog, the memory that they share with queues and
// settings. A full catalog refuses only new jobs and larger bodies.
func (s *Store) checkRecurringJobMemoryLocked(old, updated *queue.RecurringJob) error {
	growth := updated.Bytes() - old.Bytes()
	if growth <= 0 {
		return nil
	}

	limit := s.opts.maxRecurringJobBytes()
	if s.ix.RecurringJobBytes()+growth > limit {
		return fmt.Errorf("%w: all recurring jobs and their bodies may take %s",
			ErrNoMemory, settings.FormatSize(limit))
	}

	isNewOrLarger := old == nil || len(updated.Body) > len(old.Body)
	if s.catalogFullLocked() && isNewOrLarger {
		return ErrNoMemory
	}
	return nil
}

// maxCatalogBytes returns the memory limit for queues, settings and recurring jobs together: 125% of Memory.
func (o *Options) maxCatalogBytes() int64 { return o.Memory / 4 * 5 }

// settingsFitLocked reports whether there is memory for the first settings of a queue or name pattern. Patterns and
// existing queues have 1% of headroom, so that an operator can still pause them after a client has filled the catalog.
func (s *Store) settingsFitLocked(scope settings.Scope) bool {
	limit := s.opts.maxCatalogBytes()
	if scope.Prefix || s.existingQueueLocked([]byte(scope.Name)) != nil {
		limit += limit / 100
	}

	return s.catalogBytesLocked() < limit
}

// maxReservations returns the limit on the reservations of all sessions, in units of queue.UnitBytes. It is large
// enough for one session to reach MaxHeld with plain reservations.
func (o *Options) maxReservations() int64 {
	unitsInMemory := o.Memory / queue.UnitBytes
	maxPerSession := int64(min(o.MaxHeld, math.MaxInt32)) // capped so that doubling cannot overflow
	return max(unitsInMemory, 2*maxPerSession)
}

// ensureQueueLocked returns the named queue, and stages its creation if it does not exist.
func (sess *Session) ensureQueueLocked(name []byte) (*queue.Queue, error) {
	s := sess.store
	if q := s.existingQueueLocked(name); q != nil {
		return q, nil
	}

	if s.catalogFullLocked() {
		return nil, s.admission.refuseForMemory() // queues can't leave memory
	}

	return sess.createQueueLocked(name), nil
}

// createQueueLocked is ensureQueueLocked without the limit on memory.
func (sess *Session) createQueueLocked(name []byte) *queue.Queue {
	q, create, isNew := sess.store.ix.ProposeCreate(name)
	if isNew {
		sess.stageLocked(&create, nil)
	}
	return q
}
