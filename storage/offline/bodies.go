package offline

import (
	"cmp"
	"fmt"
	"slices"

	"qserver/storage/queue"
	"qserver/storage/schema"
)

// bodyLedger matches the messages whose bodies are stored apart with the table Bodies, in one pass over the tree. It takes 24 bytes
// for each, which is under 1% of their size.
type bodyLedger struct {
	refs          []bodyRef // sorted by ID before the first search
	sorted        bool
	orphans       int64
	firstOrphanID uint64 // ID of the first one
}

// bodyRef is a message's reference to a body that is stored apart.
type bodyRef struct {
	id          uint64
	size, queue uint32
	dead, live  bool // how Check has counted it; neither: it is purged
	found, kept bool // the body exists; a repair has kept the message
}

// addMessage records a message's reference to its body, if that is stored in a separate row. purgedUpToID is the
// highest ID that a purge of its queue has covered.
func (l *bodyLedger) addMessage(row *queue.Row, purgedUpToID uint64) {
	if !row.Apart {
		return // the body is in the message's own row
	}

	isDeadLetter := row.Died != 0
	isPurged := row.Stamp() <= purgedUpToID // the stamp is its ID, or a newer one from a redrive
	l.refs = append(l.refs, bodyRef{
		id:    row.ID,
		size:  row.Size,
		queue: row.Queue,
		dead:  isDeadLetter,
		live:  !isDeadLetter && !isPurged,
	})
}

// findRef returns the first reference to this body, or nil. Only corruption leaves several, and they then share the
// result.
func (l *bodyLedger) findRef(id uint64, size uint32) *bodyRef {
	l.sort()

	i, found := slices.BinarySearchFunc(l.refs, bodyRef{id: id, size: size}, compareBodyRefs)
	if !found {
		return nil
	}
	return &l.refs[i]
}

// sort orders the references for binary search. Only the first call does any work.
func (l *bodyLedger) sort() {
	if !l.sorted {
		slices.SortFunc(l.refs, compareBodyRefs)
		l.sorted = true
	}
}

// compareBodyRefs orders references by message ID, and then by size.
func compareBodyRefs(a, b bodyRef) int {
	return cmp.Or(cmp.Compare(a.id, b.id), cmp.Compare(a.size, b.size))
}

// addBody matches a row of the table Bodies with its message, or counts it as an orphan. A row with an invalid key is
// counted too, before its error is returned. All messages must have been recorded first.
func (l *bodyLedger) addBody(key, value []byte) error {
	id, err := schema.DecodeBodyKey(key)
	if ref := l.findRef(id, uint32(len(value))); ref != nil {
		ref.found = true
	} else {
		l.orphans++
		if l.orphans == 1 {
			l.firstOrphanID = id
		}
	}
	return err
}

// missing returns the messages that lack their bodies.
func (l *bodyLedger) missing() (refs []bodyRef) {
	l.sort()

	for _, ref := range l.refs {
		// Of several references to one body, only the first is marked as found. findRef returns that one.
		if !ref.found && !l.findRef(ref.id, ref.size).found {
			refs = append(refs, ref)
		}
	}
	return refs
}

// problems describes missing and orphaned bodies.
func (l *bodyLedger) problems() (found []Problem) {
	if missing := l.missing(); len(missing) > 0 {
		what := fmt.Sprintf("the bodies of %d messages are missing, starting with message %d",
			len(missing), missing[0].id)
		found = append(found, Problem{Offset: unknown, What: what, Messages: int64(len(missing))})
	}

	if l.orphans > 0 {
		what := fmt.Sprintf("%d bodies belong to no message, starting with that of message %d",
			l.orphans, l.firstOrphanID)
		found = append(found, Problem{Offset: unknown, What: what})
	}
	return found
}

// claimBody marks the body of a message as kept. It returns false if the body is lost, so that a repair cannot keep the
// message.
func (l *bodyLedger) claimBody(row *queue.Row) bool {
	if !row.Apart {
		return true // the body is in the message's own row
	}

	ref := l.findRef(row.ID, row.Size)
	if ref == nil {
		return false
	}

	ref.kept = ref.found
	return ref.found
}

// keepsBody reports whether a row of the table Bodies belongs to a message that the repair has kept.
func (l *bodyLedger) keepsBody(key, value []byte) bool {
	id, _ := schema.DecodeBodyKey(key)
	ref := l.findRef(id, uint32(len(value)))
	return ref != nil && ref.kept
}

// compareBodies reports missing and orphaned bodies. A message without its body then counts as a lost row.
func (c *checker) compareBodies(path string) {
	for _, problem := range c.bodies.problems() {
		problem.File = path
		c.addProblem(problem)
		c.lossProblems++
	}

	for _, ref := range c.bodies.missing() {
		q := c.queues[ref.queue]
		if ref.dead {
			q.dead--
		} else if ref.live {
			q.rows--
			q.bytes -= int64(ref.size)
		}
	}
}
