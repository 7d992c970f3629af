package queue

// Totals are a queue's durable counters. At all times
// Enqueued = Acked + Purged + Expired + Live + Dead (I9).
type Totals struct {
	Enqueued, Acked, Purged, Expired int64
	Live, Dead                       int64
	Bytes                            int64 // of the bodies of live messages
	Handled                          int64 // the part of Acked that reported a failure; since Format4
}

// CountIn adds op to the totals of its queue, or of both queues if it moves a message. totalsOf returns the totals
// for a queue number. The index, checkpoints and the data directory check all use CountIn, so their totals agree.
func (op *Op) CountIn(totalsOf func(queue uint32) *Totals) {
	totals := totalsOf(op.Queue)
	size := int64(op.Size)

	switch op.Kind {
	case KindEnqueue:
		totals.Enqueued++
		totals.Live++
		totals.Bytes += size
	case KindRemove:
		totals.Live--
		totals.Bytes -= size
		totals.countRemoval(op.Reason)
	case KindReplace:
		totals.Bytes += size - int64(op.OldSize)
	case KindPurge:
		totals.Purged += totals.Live
		totals.Live = 0
		totals.Bytes = 0
	case KindBury:
		totals.Live--
		totals.Dead++
		totals.Bytes -= size
	case KindRedrive:
		source := totalsOf(op.From)
		if op.DiedAt != 0 {
			source.Dead--
		} else {
			source.Live--
			source.Bytes -= size
		}

		// A move counts as purged in the source and as enqueued in the destination, so that both totals still add up.
		if op.From != op.Queue {
			source.Purged++
			totals.Enqueued++
		}
		totals.Live++
		totals.Bytes += size
	case KindDiscard:
		totals.Dead--
		totals.countRemoval(op.Reason)
	}
}

// countRemoval counts the removal of one message.
func (t *Totals) countRemoval(reason Reason) {
	switch reason {
	case Acked:
		t.Acked++
	case Failed: // the job failed but is not retried, which counts as an ack and as a handled failure
		t.Acked++
		t.Handled++
	case Expired:
		t.Expired++
	default:
		t.Purged++
	}
}

// Add adds the counters of other, as when a queue is forgotten and the server keeps its totals.
func (t *Totals) Add(other Totals) {
	t.Enqueued += other.Enqueued
	t.Acked += other.Acked
	t.Purged += other.Purged
	t.Expired += other.Expired
	t.Live += other.Live
	t.Dead += other.Dead
	t.Bytes += other.Bytes
	t.Handled += other.Handled
}
