package queue

// A Preload keeps the messages of a replica's next records in memory until those are applied, so that its index stays
// exact. A message that it misses only makes the index approximate.
type Preload struct {
	Cold   []*Op // records whose rows FillPreload needs
	pinned []*Message
}

// BeginPreload prepares a replica to apply ops, whose messages must be in memory for the index to stay exact. It pins
// those that are, so that they are not evicted. It lists the records of the others in preload.Cold, for the caller to
// read from disk and pass to FillPreload. EndPreload must follow.
func (ix *Index) BeginPreload(ops []Op) (preload Preload) {
	seen := make(map[uint64]bool) // only the first record of a message says where it is now
	for i := range ops {
		op := &ops[i]
		needsMessage := op.changesInPlace() || op.leavesLane()
		affectsExisting := needsMessage && op.ID < ix.nextID
		if !affectsExisting || seen[op.ID] {
			continue
		}

		seen[op.ID] = true
		ix.pinOrListCold(&preload, op)
	}

	return preload
}

// pinOrListCold arranges for op's message to be in memory when a replica applies op. If the message is there already,
// it is pinned against eviction. If it must be read from disk, op is added to preload.Cold.
func (ix *Index) pinOrListCold(preload *Preload, op *Op) {
	q := ix.catalog.byNumber[op.Source()]
	isDeadLetter := op.DiedAt != 0
	if q == nil || isDeadLetter {
		return
	}

	if msg := ix.messageOf(q, op); msg != nil {
		preload.pin(msg)
		return
	}

	// Read the message from disk if op modifies it, or if only its row can tell whether it is delayed or ready.
	laneUnknown := op.Due != 0 && !ix.timers.isLoaded(q, op.Due, op.ID)
	if op.changesInPlace() || laneUnknown {
		preload.Cold = append(preload.Cold, op)
	}
}

// changesInPlace reports whether op changes a message that stays in its queue.
func (op *Op) changesInPlace() bool {
	return op.Kind == KindRelease || op.Kind == KindReplace || op.Kind == KindCount
}

// leavesLane reports whether op buries or moves a message, or removes one that has a due time.
func (op *Op) leavesLane() bool {
	switch op.Kind {
	case KindBury, KindRedrive:
		return true
	case KindRemove:
		return op.Due != 0
	default:
		return false
	}
}

// pin prevents the eviction of msg until EndPreload. msg may be nil.
func (p *Preload) pin(msg *Message) {
	if msg != nil {
		msg.pinCount++
		p.pinned = append(p.pinned, msg)
	}
}

// FillPreload completes BeginPreload: it adds the messages that the caller has read from disk to memory, and pins them
// there. rows[i] belongs to preload.Cold[i]. The tree must not have changed since the rows were read.
func (ix *Index) FillPreload(preload *Preload, rows []LeasedRow) {
	ix.noteLoaded(len(rows))

	for i, found := range rows {
		op := preload.Cold[i]
		q := ix.catalog.byNumber[op.Source()]

		switch {
		case found.Row == nil || ix.messageOf(q, op) != nil:
			// The message is gone, or already in memory.
		case found.Lane == LaneDelayed:
			ix.loadDelayed(q, found.Row)
		default:
			// The message is stored as ready. Despite its name, loadLeased needs no lease.
			if msg := ix.loadLeased(q, found); msg != nil {
				ix.addToReadyLane(msg)
			}
		}

		preload.pin(ix.messageOf(q, op))
	}

	preload.Cold = nil
}

// EndPreload allows the messages of preload to be evicted again.
func (ix *Index) EndPreload(preload *Preload) {
	for _, msg := range preload.pinned {
		msg.pinCount--
	}
}
