package queue

// removedSet holds the ids of removed messages until the tree has their removal. It is a sparse bitmap, so a queue that
// drains in order touches little memory. A message is removed only once.
type removedSet struct {
	words map[uint64]uint64 // by id/64
	order fifo[staleItem]
}

func (s *removedSet) len() int { return s.order.len() }

// has reports whether id is in the set. Each word covers 64 IDs: for example, ID 130 is bit 2 of word 2.
func (s *removedSet) has(id uint64) bool {
	bit := uint64(1) << (id % 64)
	return s.words[id/64]&bit != 0
}

// add records that the log record at lsn has removed message id.
func (s *removedSet) add(id, lsn uint64) {
	if s.words == nil {
		s.words = make(map[uint64]uint64)
	}

	bit := uint64(1) << (id % 64) // each word covers 64 IDs
	s.words[id/64] |= bit
	s.order.push(staleItem{id: id, lsn: lsn})
}

// release forgets the removals up to the log record at lsn, which a checkpoint has written to the tree.
func (s *removedSet) release(lsn uint64) {
	for s.len() > 0 && s.order.at(0).lsn <= lsn {
		id := s.order.pop().id

		// Clear id's bit in the sparse bitset, which stores no empty words.
		wordIndex := id / 64
		bit := uint64(1) << (id % 64)
		remainingBits := s.words[wordIndex] &^ bit
		if remainingBits != 0 {
			s.words[wordIndex] = remainingBits
		} else {
			delete(s.words, wordIndex)
		}
	}

	if s.len() == 0 {
		s.words = nil // maps don't shrink
	}
}
