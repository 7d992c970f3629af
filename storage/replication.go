package storage

import (
	"errors"
	"fmt"

	"qserver/storage/datadir"
	"qserver/storage/queue"
	"qserver/storage/replica"
	"qserver/storage/ulog"
)

// This is the slave's side of replication. The master's records are staged, written to this store's own log byte for
// byte, and applied like any others. The resulting log position must equal the master's.

// Position returns the log position after the last written record. It waits until that record is applied.
func (s *Store) Position() ulog.Position {
	written := s.ulog.Written()
	if written.LSN > s.applied.Load() { // written, but not applied yet
		waiter := commitWaiter{applyUpTo: written.LSN, wake: make(chan struct{}, 1)}
		_ = s.awaitApplied(&waiter)
	}
	return written
}

// NeedsSnapshot reports whether this slave lacks records that a repair had to omit. Only a snapshot from its master can
// replace them.
func (s *Store) NeedsSnapshot() bool { return s.needsSnapshot }

// Durable returns the LSN up to which the log meets the sync mode's guarantee: fsynced, or only written in a mode that
// syncs in the background.
func (s *Store) Durable() uint64 {
	if s.opts.syncsInBackground() {
		return s.applied.Load()
	}
	return s.ulog.Synced()
}

// MakeDurable waits until the applied records meet the sync mode's guarantee, and returns Durable.
func (s *Store) MakeDurable() (uint64, error) {
	if !s.opts.syncsInBackground() {
		if err := s.Sync(); err != nil {
			return 0, err
		}
	}
	return s.Durable(), nil
}

// ApplyMaster writes a batch of the master's records to the log, and applies them. It does not fsync; MakeDurable does.
// The batch must start at Position. Calls are serialized, and may block until a checkpoint frees memory.
//
// Errors: ErrNotFollowing, replica.ErrStream if the batch starts elsewhere, ErrDiskFull, ErrFilesRemoved, ErrClosed,
// and the log's failure.
func (s *Store) ApplyMaster(batch *replica.Batch) error {
	// If someone has moved or deleted the data files, the master must not be told that its records are safe here.
	// Refusing them would not help in a cluster, where they were already acknowledged from the Raft log.
	if s.admission.filesRemoved.Load() && s.opts.Consensus == nil {
		return ErrFilesRemoved
	}

	s.roleMu.Lock()
	defer s.roleMu.Unlock()
	s.checkpointer.rotateMu.Lock()
	defer s.checkpointer.rotateMu.Unlock()

	// Apply the batch in chunks, each of which waits for its own memory and log space.
	for from := 0; from < len(batch.Ops); {
		to, logBytes := s.nextChunk(batch, from)
		newMessageBytes := addedBytes(batch, from, to)
		if err := s.admitChunk(logBytes, newMessageBytes); err != nil {
			return err
		}

		if err := s.applyChunk(batch, from, to); err != nil {
			return err
		}
		from = to
	}
	return nil
}

// nextChunk splits a large batch, so that a replica does not hold the index lock for all of it at once. The chunk is
// batch.Records[from:to], and takes logBytes in the log. It always includes the first record, however large.
func (s *Store) nextChunk(batch *replica.Batch, from int) (to int, logBytes int64) {
	maxBytes := min(chunkBytes, s.opts.SegmentBytes/8)
	for to = from; to < len(batch.Records); to++ {
		record := &batch.Records[to]
		recordBytes := int64(len(record.Head) + len(record.Body) + recordCost)

		// In a cluster, limit the number of records too, because applyChunk may load a message from disk for each one.
		tooLarge := to > from && logBytes+recordBytes > maxBytes
		preloadFull := to-from == preloadRecords && s.opts.Consensus != nil
		if tooLarge || preloadFull {
			break
		}

		logBytes += recordBytes
	}
	return to, logBytes
}

const (
	chunkBytes = 1 << 20
	recordCost = 40 // bytes that a record takes in the log in addition to its head and body
)

// applyChunk appends the master's records batch.Records[from:to] to this replica's log, and applies them to the index.
// The caller must hold roleMu and checkpointer.rotateMu, and have waited for capacity with admitChunk.
func (s *Store) applyChunk(batch *replica.Batch, from, to int) error {
	// A cluster's follower first loads the affected messages from disk, so that it is ready to lead after an election.
	if s.checkpointer.shouldPreload() {
		release := s.checkpointer.preload(batch.Ops[from:to])
		defer release()
	}

	s.lockIndex()
	if err := s.checkChunkLocked(batch, from); err != nil { // still a replica, and at the right log position?
		s.unlockIndex()
		return err
	}

	s.noteMastersTime(batch.Ops[from:to]) // a replica's clock follows the timestamps of its master's enqueues

	// Stage the records, which queues them for the next write to the log. op is the decoded form of record.
	for i := from; i < to; i++ {
		op := &batch.Ops[i]
		record := &batch.Records[i]
		s.stageEncodedLocked(op, record.Head, record.Body)
		if op.Due != 0 {
			s.timekeeper.wakeAtLocked(op.Due)
		}
	}

	// Wait until they are all written and applied. Reusing the store's wake-up channel saves an allocation.
	waiter := commitWaiter{applyUpTo: s.stagedLSN, wake: s.systemWaiter.wake}
	s.unlockIndex()
	return s.awaitApplied(&waiter)
}

// checkChunkLocked returns an error if the records batch.Records[from:] may not be appended to the log. The store must
// be an open replica, and the batch must start where the log ends. Only the first chunk (from == 0) needs the latter
// check, because nothing else writes to the log between chunks.
func (s *Store) checkChunkLocked(batch *replica.Batch, from int) error {
	if err := s.checkOpenLocked(); err != nil {
		return err
	}
	if s.master == "" {
		return ErrNotFollowing
	}

	logEnd := s.ulog.Staged()
	if from == 0 && logEnd != batch.After {
		return fmt.Errorf("%w: they follow LSN %d with checksum %08x, but this log is at LSN %d with checksum %08x",
			replica.ErrStream, batch.After.LSN, batch.After.Chain, logEnd.LSN, logEnd.Chain)
	}
	return nil
}

// addedBytes estimates how much batch.Records[from:to] add to the backlog. Acks, leases and the like add nothing.
func addedBytes(batch *replica.Batch, from, to int) (total int64) {
	for i := from; i < to; i++ {
		bodyBytes := len(batch.Records[i].Body)
		addsMessage := bodyBytes > 0 || batch.Ops[i].Kind == queue.KindEnqueue
		if addsMessage {
			total += int64(bodyBytes) + messageOverheadBytes
		}
	}
	return total
}

// admitChunk waits until a replica has capacity for a chunk of its master's records. logBytes is the size of all the
// records in the log. newMessageBytes is the size of the messages that they enqueue. The caller must hold roleMu and
// checkpointer.rotateMu.
//
// A replica cannot skip a record, so refusing one also blocks the acks after it, which would free the disk. It
// therefore returns ErrDiskFull only if the log is full, or to keep the space needed for a restart or a promotion.
func (s *Store) admitChunk(logBytes, newMessageBytes int64) error {
	s.awaitCheckpoint(logBytes)             // blocks only if checkpoints lag too far behind the log
	s.admission.spendDiskForChunk(logBytes) // updates the estimate of the free disk space

	logNearlyFull, err := s.makeLogSpaceForChunk(logBytes)
	if err != nil {
		return err
	}
	lacksMemory, err := s.awaitMemoryForChunk()
	if err != nil {
		return err
	}

	// Records that add no messages, such as acks, go ahead despite any shortage.
	if newMessageBytes == 0 {
		return nil
	}

	// During a shortage, accept only a few more MiB of messages in total: the overdraft.
	hasShortage := logNearlyFull || lacksMemory || s.admission.lacksDiskForMessages(newMessageBytes)
	if hasShortage {
		return s.chargeOverdraft(newMessageBytes)
	}

	s.admission.overdraftBytes = 0
	return nil
}

// lacksDiskForMessages reports whether the disk is so full that the next checkpoint could not write n more bytes of
// messages to the tree. It may do I/O, so the index must not be locked.
func (a *admission) lacksDiskForMessages(n int64) bool {
	return a.diskFull.Load() && !a.checkpointFits(n)
}

// spendDiskForChunk charges logBytes to the disk budget, and refreshes a budget that is used up.
func (a *admission) spendDiskForChunk(logBytes int64) {
	budgetUsedUp := a.spendDisk(logBytes)
	if budgetUsedUp && !a.diskFull.Load() { // the timekeeper watches a full disk
		a.refreshDiskBudget()
	}
}

// chargeOverdraft adds messageBytes to the overdraft: the bytes of messages that a replica has accepted although its
// disk counts as full. It returns ErrDiskFull if that would exceed the limit.
func (s *Store) chargeOverdraft(messageBytes int64) error {
	limit := min(maxOverdraft, s.opts.SegmentBytes/4)
	if s.admission.overdraftBytes+messageBytes > limit {
		return ErrDiskFull
	}

	s.admission.overdraftBytes += messageBytes
	return nil
}

// awaitMemoryForChunk waits while a replica lacks memory for its master's records, and a checkpoint can free some. It
// reports blockedByFullDisk if it gave up because checkpoints fail on a full disk.
func (s *Store) awaitMemoryForChunk() (blockedByFullDisk bool, err error) {
	err = s.admission.awaitMemory(s.checkChunkCanWait)

	// Go on although memory is exhausted: only later records can free it, and the master's limits bound its use.
	if errors.Is(err, ErrNoMemory) {
		if s.admission.uncheckpointedBytes.Load() > chunkBytes {
			s.checkpointer.catchUpIfMemoryLow() // keeps the records accepted in this way from piling up
		}
		return false, nil
	}

	if errors.Is(err, ErrDiskFull) {
		return true, nil
	}
	return false, err
}

// checkChunkCanWait returns an error if a replica should stop waiting for memory for its master's records. Only a
// checkpoint frees memory, so waiting is futile if the store is closed or checkpoints fail on a full disk. It takes the
// index lock.
func (s *Store) checkChunkCanWait() error {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	if err := s.checkOpenLocked(); err != nil {
		return err
	}
	if s.admission.diskFull.Load() && s.admission.checkpointFailed.Load() {
		return ErrDiskFull
	}
	return nil
}

// maxOverdraft is how many bytes of messages a replica accepts although its disk is exhausted. It covers those that
// were in flight when another program filled the disk.
const maxOverdraft = 4 << 20

// makeLogSpaceForChunk makes sure that the log can take size bytes. usesAckSpace reports that they fit only in the
// reserve that is kept for acks. The result stays valid, because nobody else stages records on a replica. The caller
// must hold roleMu and checkpointer.rotateMu.
func (s *Store) makeLogSpaceForChunk(size int64) (usesAckSpace bool, err error) {
	s.indexMu.Lock()
	fits := s.admission.logFitsBodyLocked(size)
	fitsInReserve := s.admission.logFitsRecordsLocked(size/bodylessRecordBytes + 1) // counted in ack-sized records
	s.indexMu.Unlock()
	if fits {
		return false, nil
	}

	err = s.makeLogSpace(size)
	if errors.Is(err, ErrDiskFull) && fitsInReserve {
		return true, nil
	}
	return false, err
}

// AppliedLSN returns the log sequence number of the last record that has been applied to the index.
func (s *Store) AppliedLSN() uint64 { return s.applied.Load() }

// The rest of this file is the master's side. Package replica implements its streams and log retention.

// OpenStream returns a stream of the records after the given position, for the named slave.
func (s *Store) OpenStream(name string, after ulog.Position) (*replica.Stream, error) {
	return s.streams.Open(name, after)
}

// Retention returns the registry of slaves for which the log is retained.
func (s *Store) Retention() *replica.Retention { return s.retention }

// BehindBytes estimates how many bytes of the log follow lsn. It is meant for display.
func (s *Store) BehindBytes(lsn uint64) int64 {
	if lsn >= s.ulog.Written().LSN {
		return 0
	}

	place, _ := s.ulog.PlaceOf(lsn)
	return s.BytesFrom(place)
}

// BytesFrom estimates how many bytes of the log follow at, such as a stream's position. It is meant for display.
func (s *Store) BytesFrom(at ulog.Place) int64 { return s.ulog.Behind(at) }

// Unsynced reports whether some written records are not fsynced yet. Streams do not return such records.
func (s *Store) Unsynced() bool { return s.ulog.Written().LSN > s.ulog.Synced() }

// SyncedLSN returns the log sequence number up to which the log is known to be on disk.
func (s *Store) SyncedLSN() uint64 { return s.ulog.Synced() }

// SyncWritten fsyncs the log, unless a record after lsn is already fsynced.
func (s *Store) SyncWritten(lsn uint64) error {
	if s.ulog.Synced() > lsn {
		return nil
	}
	return s.Sync()
}

// Sums returns the log's running checksums at these LSNs.
func (s *Store) Sums(lsns []uint64) (ulog.Sums, error) {
	sums, err := ulog.SumsOf(datadir.LogPath(s.dir), s.Position(), lsns)
	return sums, datadir.Classify(err)
}

// Node returns the ID of this data directory's log, which is unique to the directory.
func (s *Store) Node() [16]byte { return s.ulog.ID() }

// ReplicatedTo records that n slaves are following, and that Options.MinSlaves of them have the log durably up to lsn.
// Pass 0 for lsn if there are fewer.
func (s *Store) ReplicatedTo(lsn uint64, n int) { s.quorum.replicatedTo(lsn, n) }

// QuorumState returns the state of semi-synchronous replication.
func (s *Store) QuorumState() QuorumState { return s.quorum.state() }
