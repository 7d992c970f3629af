package queue

import (
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// A canceled batch is an aborted one with an entry in the admin state, which every release stores and replicates. The
// key ends in the batch's ID, so it cannot apply to another batch. The value is "all", or "only" and the numbers of the
// queues whose members are canceled. The entry has no effect once the batch has ended.
const cancellationPrefix = "canceled-batch/"

// cancellation is the parsed form of such an entry.
type cancellation struct {
	all    bool
	queues []uint32 // sorted; without all
}

func parseCancellation(value []byte) *cancellation {
	c := &cancellation{all: string(value) == "all"}
	for word := range strings.FieldsSeq(string(value)) {
		if num, err := strconv.ParseUint(word, 10, 32); err == nil {
			c.queues = append(c.queues, uint32(num))
		}
	}
	return c
}

func (c *cancellation) encode() []byte {
	if c.all {
		return []byte("all")
	}

	value := []byte("only")
	for _, num := range c.queues {
		value = strconv.AppendUint(append(value, ' '), uint64(num), 10)
	}
	return value
}

// covers reports whether the members in a queue are canceled. c may be nil.
func (c *cancellation) covers(queue uint32) bool {
	if c == nil {
		return false
	}

	_, listed := slices.BinarySearch(c.queues, queue)
	return c.all || listed
}

// bytes returns the approximate memory of c and its entry. c may be nil.
func (c *cancellation) bytes() int64 {
	if c == nil {
		return 0
	}

	const fixedBytes, bytesPerQueue = 200, 16
	return fixedBytes + bytesPerQueue*int64(len(c.queues))
}

// noteAdmin follows a change of the admin state.
func (all *batchTable) noteAdmin(key string, value []byte) {
	idText, isCancellation := strings.CutPrefix(key, cancellationPrefix)
	if !isCancellation {
		return
	}
	id, _ := strconv.ParseUint(idText, 10, 64) // no batch has the ID 0

	all.bytes -= all.canceled[id].bytes()
	if len(value) == 0 {
		delete(all.canceled, id)
		return
	}

	if all.canceled == nil {
		all.canceled = make(map[uint64]*cancellation)
	}
	all.canceled[id] = parseCancellation(value)
	all.bytes += all.canceled[id].bytes()
}

// cancels reports whether the batch with this ID is unfinished, and its members in a queue are canceled.
func (all *batchTable) cancels(id uint64, queue uint32) bool {
	return id != 0 && all.canceled[id].covers(queue) && all.get(id) != nil
}

func cancellationKey(id uint64) string { return cancellationPrefix + strconv.FormatUint(id, 10) }

// ProposeCancellation cancels the members of b, which must be aborted, in these queues or in all. Earlier cancellations
// stay in effect. It returns the Op to log.
func (ix *Index) ProposeCancellation(b *Batch, queues []uint32, all bool) Op {
	c := cancellation{all: all, queues: queues}
	if earlier := ix.batches.canceled[b.ID]; earlier != nil {
		c = cancellation{all: all || earlier.all, queues: slices.Concat(queues, earlier.queues)}
	}
	c.queues = slices.Compact(slices.Sorted(slices.Values(c.queues)))

	return ix.ProposeAdmin(cancellationKey(b.ID), c.encode())
}

// ProposeCancellationEnd returns the Op that deletes the cancellation of a batch that has ended.
func (ix *Index) ProposeCancellationEnd(id uint64) Op {
	return ix.ProposeAdmin(cancellationKey(id), nil)
}

// CanceledBatches yields the IDs of the canceled batches, including those that await ProposeCancellationEnd.
func (ix *Index) CanceledBatches() iter.Seq[uint64] { return maps.Keys(ix.batches.canceled) }

// BatchCanceled reports whether b is canceled, at least in part.
func (ix *Index) BatchCanceled(b *Batch) bool { return ix.batches.canceled[b.ID] != nil }

// CanceledIn reports whether b's members in the queue with this number are canceled.
func (ix *Index) CanceledIn(b *Batch, queue uint32) bool { return ix.batches.cancels(b.ID, queue) }

// IsCanceledMember reports whether msg is canceled with its batch. It is then never delivered again, and its job
// key is free.
func (ix *Index) IsCanceledMember(msg *Message) bool {
	return ix.batches.cancels(msg.fields.batch(), msg.queue.Num)
}

// CanceledReserved yields the canceled members that are reserved, each with the ID of its batch. The caller may remove
// them meanwhile.
func (ix *Index) CanceledReserved() iter.Seq2[uint64, *Message] {
	return func(yield func(uint64, *Message) bool) {
		if len(ix.batches.canceled) == 0 {
			return
		}

		for _, msg := range ix.reservedByID {
			if ix.IsCanceledMember(msg) && msg.reservation.isCurrent() && !yield(msg.fields.batch(), msg) {
				return
			}
		}
	}
}

// CountStopping returns, by batch ID, how many canceled members are still running.
func (ix *Index) CountStopping() map[uint64]int64 {
	counts := make(map[uint64]int64)
	for batchID, msg := range ix.CanceledReserved() {
		if msg.IsRunning() {
			counts[batchID]++
		}
	}
	return counts
}

// IsRunning reports whether a worker has m. A message that is quarantined or held back is reserved without one.
func (m *Message) IsRunning() bool {
	return m.state == Reserved && !m.reservation.quarantined && m.reservation.heldBack == nil
}
