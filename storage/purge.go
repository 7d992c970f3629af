package storage

import "qserver/storage/queue"

// purgeAtOnce is how many queues PurgeAll purges under one lock.
const purgeAtOnce = 2000

// PurgeAll purges every queue. It works in batches, between which other requests are served, so an error may
// match ErrPartial.
func (s *Store) PurgeAll() (purged int64, err error) {
	lastName := ""
	more := true

	// nextBatchLocked collects the queues that follow lastName, in order of name, and advances the loop below.
	nextBatchLocked := func() (batch []*queue.Queue) {
		s.ix.Queues(lastName, func(q *queue.Queue) bool {
			batch = append(batch, q)
			return len(batch) < purgeAtOnce
		})

		more = len(batch) == purgeAtOnce
		if more {
			lastName = batch[purgeAtOnce-1].Name
		}
		return batch
	}

	for more {
		count, err := s.purge(nextBatchLocked)
		purged += count
		if err != nil {
			return purged, markPartial(purged > 0, err)
		}
	}
	return purged, nil
}

// purge removes the live messages of the queues that queuesLocked returns, commits, and returns their number. It calls
// queuesLocked with the index locked.
func (s *Store) purge(queuesLocked func() []*queue.Queue) (total int64, err error) {
	s.lockIndex()
	if err := s.checkAcceptsChangesLocked(); err != nil {
		s.unlockIndex()
		return 0, err
	}

	for _, q := range queuesLocked() {
		op, purged := s.ix.ProposePurge(q)
		s.stageSystemLocked(&op)
		total += purged
	}
	s.unlockIndex()

	return total, s.flush()
}

// Purged is how many messages of each state a purge has removed.
type Purged struct{ Ready, Delayed, Reserved int64 }

// PurgeExpected removes the ready, delayed and reserved messages of a queue, provided that there are exactly expect of
// them. An expect of -1 accepts any number. It returns a *ChangedError if the number differs, and ErrNotFound if there
// is no such queue.
func (s *Store) PurgeExpected(name []byte, expect int64) (Purged, error) {
	return s.purgeChecked(name, func(q *queue.Queue) error {
		live := q.StagedLive()
		if expect >= 0 && live != expect {
			return &ChangedError{Now: live}
		}
		return nil
	})
}

// PurgeSelected purges a queue, given the token from a preview of all its live messages.
//
// A purge is all or nothing, so it returns a *ChangedError if a message has arrived or was updated since the preview. A
// Delete with the same token then removes just the selected ones. It returns ErrNotFound if there is no such queue.
func (s *Store) PurgeSelected(name []byte, token string) (Purged, error) {
	return s.purgeChecked(name, func(q *queue.Queue) error {
		request := &ActionRequest{Queue: q.Name, Filter: MessageFilter{Live: true}, Selection: token}
		confirm, err := s.actions.confirmationLocked(request)
		if err != nil {
			return err
		}

		hasNewMessages := q.GrewSince(confirm.cutoff.arrival)
		mayHaveUpdates := confirm.updatedIDs == nil || len(confirm.updatedIDs) > 0 // nil means unknown
		if hasNewMessages || mayHaveUpdates {
			return &ChangedError{Now: q.StagedLive()}
		}
		return nil
	})
}

// purgeChecked purges the named queue and commits, unless checkLocked returns an error. The check and the staging of
// the purge happen under the same hold of the index lock.
func (s *Store) purgeChecked(name []byte, checkLocked func(*queue.Queue) error) (Purged, error) {
	if err := s.writeAndApplyStaged(); err != nil {
		return Purged{}, err
	}

	purged, err := s.proposePurge(name, checkLocked)
	if err != nil {
		return Purged{}, err
	}

	return purged, s.flush()
}

// proposePurge stages the record that purges the named queue, unless checkLocked returns an error, and returns how many
// messages of each state it removes. It takes the index lock. The caller must commit.
func (s *Store) proposePurge(name []byte, checkLocked func(*queue.Queue) error) (purged Purged, err error) {
	s.lockIndex()
	defer s.unlockIndex()

	if err := s.checkAcceptsChangesLocked(); err != nil {
		return Purged{}, err
	}

	q := s.existingQueueLocked(name)
	if q == nil {
		return Purged{}, ErrNotFound
	}
	if err := checkLocked(q); err != nil {
		return Purged{}, err
	}

	counts := q.Counts()
	op, total := s.ix.ProposePurge(q)
	s.stageSystemLocked(&op)

	// total reflects the records that are not applied yet, but counts does not. Make the parts add up to total.
	purged.Reserved = min(counts.Reserved, total)
	purged.Delayed = min(counts.Delayed, total-purged.Reserved)
	purged.Ready = total - purged.Reserved - purged.Delayed
	return purged, nil
}
