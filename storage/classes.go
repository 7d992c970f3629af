package storage

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"qserver/internal/apitypes"
	"qserver/jobs/attempts"
	"qserver/jobs/jobinfo"
	"qserver/storage/checkpoint"
	"qserver/storage/queue"
)

// Classes returns delivery statistics by queue and job class, collected since the store last became a master. It may be
// called with or without the index lock.
func (s *Store) Classes() *attempts.Classes { return s.ix.Recorder().Classes }

// classify gives a delivery its job class. That may parse the body, so the index must not be locked.
func (sess *Session) classify(reservation *queue.Reservation, body []byte) {
	sess.class = jobinfo.AppendClass(sess.class[:0], body)
	sess.store.Classes().Assign(reservation.Note(), sess.class)
}

// A start or failover reads the bodies of the first minLeasesToClassify leases, and continues with the others until
// classifyTimeLimit has elapsed. It cannot read them later, because their workers are waiting to ack.
const (
	minLeasesToClassify = 100
	classifyTimeLimit   = 250 * time.Millisecond
)

// classifyResumed reads the bodies of the jobs whose leases were resumed after a restart or a failover, to find their
// job classes and keep them for the job log. Workers are waiting, so it gives up after a time limit.
func (s *Store) classifyResumed() {
	s.indexMu.Lock()
	resumed := s.ix.Working()
	s.indexMu.Unlock()

	session := s.internalSession()
	began := time.Now()
	for i, reservation := range resumed {
		if i >= minLeasesToClassify && time.Since(began) > classifyTimeLimit {
			return
		}
		session.classifyFromDisk(reservation)
	}
}

// classifyFromDisk loads the body of reservation, unless it is too large, and finds its job class. It also keeps the
// body for the job log. Reading and parsing can be slow, so they happen without the index lock.
func (sess *Session) classifyFromDisk(reservation *queue.Reservation) {
	s := sess.store
	s.indexMu.Lock()
	reserved := s.copyReservedLocked(reservation)
	s.indexMu.Unlock()
	if reserved.row.Size > maxClassRead {
		return
	}

	if loaded, _ := reserved.loadBody(s.loader, jobinfo.MaxInput); !loaded {
		return
	}

	// Report the read to the loader, which now and then frees the file's mapped pages. The body stays valid.
	s.loader.countMappedBytes(checkpoint.Window{Rows: []queue.Row{reserved.row}})

	sess.classify(reservation, reserved.row.Body)

	s.indexMu.Lock()
	s.ix.Recorder().Keep(reservation.Note(), reserved.row.Body)
	s.indexMu.Unlock()
}

const (
	maxClassesPerGroup = 1000    // job classes in a Breakdown
	maxPurgeTallyRows  = 100_000 // messages that are read to describe a purge
)

// errScanLimitReached ends a count whose classTally has reached a limit.
var errScanLimitReached = errors.New("the scan has reached its limit")

// classTally counts the messages of a selection by job class. It reads their bodies during the search, when the index
// is not locked. It belongs to the goroutine that counts.
type classTally struct {
	rowsLeft, bytesLeft int64                       // the remaining read budget
	groupOf             func(row *queue.Row) uint64 // returns a row's error group; nil: all are in group 0

	batchByID map[uint64]groupAndClass    // the matches of the current search, by ID
	counts    map[uint64]map[string]int64 // by group and job class
	partial   bool
}

// noErrorGroup is the error group of every message in a classTally without groupOf.
const noErrorGroup = 0

// groupAndClass is the error group and job class of one message.
type groupAndClass struct {
	group uint64
	class string
}

func newClassTally(rows, bytes int64) *classTally {
	return &classTally{
		rowsLeft:  max(1, rows),
		bytesLeft: bytes,
		batchByID: map[uint64]groupAndClass{},
		counts:    map[uint64]map[string]int64{},
	}
}

// wrapMatch returns a predicate that accepts the same rows as filter, or all rows if filter is nil. The predicate also
// saves the job class and error group of each accepted row in t.batchByID.
func (t *classTally) wrapMatch(filter func(*queue.Row) bool) func(*queue.Row) bool {
	var class []byte
	return func(row *queue.Row) bool {
		if filter != nil && !filter(row) {
			return false
		}

		class = jobinfo.AppendClass(class[:0], row.Body)
		found := groupAndClass{class: string(class)}
		if t.groupOf != nil {
			found.group = t.groupOf(row)
		}
		t.batchByID[row.ID] = found
		return true
	}
}

// add counts a message of the current batch under its error group and job class. If the group has too many classes for
// a new one, it marks the tally as partial instead. It does nothing if t is nil.
func (t *classTally) add(id uint64) {
	if t == nil {
		return
	}

	found := t.batchByID[id]
	counts := t.counts[found.group]

	switch {
	case counts == nil:
		t.counts[found.group] = map[string]int64{found.class: 1}
	case len(counts) < maxClassesPerGroup || counts[found.class] > 0:
		counts[found.class]++
	default:
		t.partial = true
	}
}

// spendBudget ends a batch of the scan: it forgets the batch's messages, and subtracts what was read from the budget.
// It returns errScanLimitReached if the budget is used up and the scan is not done. It does nothing if t is nil.
func (t *classTally) spendBudget(rows, bytes int64, done bool) error {
	if t == nil {
		return nil
	}

	clear(t.batchByID)
	t.rowsLeft -= rows
	t.bytesLeft -= bytes

	budgetSpent := t.rowsLeft <= 0 || t.bytesLeft <= 0
	if budgetSpent && !done {
		return errScanLimitReached
	}
	return nil
}

// breakdown returns the counts of one error group by job class, largest first.
func (t *classTally) breakdown(group uint64) apitypes.Breakdown {
	var classes []apitypes.ClassCount
	for class, count := range t.counts[group] {
		classes = append(classes, apitypes.ClassCount{Class: class, Count: count})
	}

	slices.SortFunc(classes, func(a, b apitypes.ClassCount) int {
		if a.Count != b.Count {
			return cmp.Compare(b.Count, a.Count)
		}
		return cmp.Compare(a.Class, b.Class)
	})

	return apitypes.Breakdown{Classes: classes, ClassesPartial: t.partial}
}

// CountClasses counts a queue's matching messages by job class. It stops after reading limit messages or about 64 MiB.
// Scanned is how many it has counted. Total is the same, unless it has stopped early: then it is the number of all
// messages in the selected states.
func (s *Store) CountClasses(
	ctx context.Context, name []byte, state MessageState, filter MessageFilter, limit int64,
) (apitypes.Backlog, error) {
	tally := newClassTally(limit, checkpoint.SearchBytes)
	scanned, err := s.countMessages(ctx, name, state, filter, tally)

	total := scanned
	if errors.Is(err, errScanLimitReached) {
		stats, _ := s.Queue(name)
		total = stats.inState(state)
		if state == Ready && filter.Live {
			total = stats.Items // ready, delayed and reserved
		} else if state == Ready && filter.AndDelayed {
			total += stats.Delayed
		}

		tally.partial = true
		err = nil
	}

	classes := tally.breakdown(noErrorGroup) // this tally is not divided by error
	return apitypes.Backlog{Breakdown: classes, Scanned: scanned, Total: max(scanned, total)}, err
}

// SelectClasses returns the count and token that SelectMessages would, and the job classes of the selected messages.
// For all live messages of a queue, which are selected without reading them, the classes come from a bounded scan.
func (s *Store) SelectClasses(
	ctx context.Context, name []byte, state MessageState, filter MessageFilter,
) (int64, string, apitypes.Breakdown, error) {
	preview, err := s.PreviewMessages(ctx, name, state, filter, PreviewOptions{Select: true, Classes: true})
	return preview.Count, preview.Token, preview.Classes, err
}

// tallyPurge counts the messages of a purge by job class, in sel.classTally. total is how many there are. A failed read
// only makes the tally partial, because a purge must still work on a full or corrupt disk.
func (s *Store) tallyPurge(ctx context.Context, sel selection, total int64) error {
	tally := sel.classTally
	if tally == nil {
		return nil
	}

	// The count fills the tally as it reads the messages, up to these limits.
	tally.rowsLeft = maxPurgeTallyRows
	tally.bytesLeft = checkpoint.SearchBytes

	counted, err := s.count(ctx, &sel)
	if err != nil || counted < total {
		tally.partial = true
	}
	return ctx.Err()
}

// ErrorClasses groups a queue's failed jobs by their error, and counts the job classes in each group. Pass the state
// Dead for dead letters, or Delayed for pending retries. The map's key is the number of the ErrorGroup or RetryGroup.
//
// It stops after reading limit messages or about 64 MiB. Every Breakdown is then partial, and groups may be missing.
func (s *Store) ErrorClasses(
	ctx context.Context, name []byte, state MessageState, limit int64,
) (map[uint64]apitypes.Breakdown, error) {
	filter := MessageFilter{Retrying: state == Delayed}
	tally := newClassTally(limit, checkpoint.SearchBytes)
	tally.groupOf = filter.errorGroup

	_, err := s.countMessages(ctx, name, state, filter, tally)
	if errors.Is(err, errScanLimitReached) {
		tally.partial = true
	} else if err != nil {
		return nil, err
	}

	groups := make(map[uint64]apitypes.Breakdown, len(tally.counts))
	for group := range tally.counts {
		groups[group] = tally.breakdown(group)
	}
	return groups, nil
}
