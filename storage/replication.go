package storage

import (
	"fmt"

	"qserver/storage/folder"
	"qserver/storage/replica"
	"qserver/storage/ulog"
)

// The slave's side of replication. Records of the master are staged, written to this store's own log and applied like every other
// record, byte for byte as they came. The position to which they lead must be the master's.

// Position returns where the store stands: behind the last record that is in its log and applied.
func (s *Store) Position() ulog.Position {
	p := s.ulog.Written()
	if p.LSN > s.applied.Load() { // written this moment
		_ = s.awaitApplied(&commitWaiter{applied: p.LSN, wake: make(chan struct{}, 1)})
	}
	return p
}

// NeedsCopy says that this slave lacks records, since a repair had to leave them out: only a copy of its master's tree can replace them.
func (s *Store) NeedsCopy() bool { return s.needsCopy }

// Durable is the LSN up to which the log is as safe as the sync mode promises: synced, or only written in a mode that syncs in the
// background.
func (s *Store) Durable() uint64 {
	if s.opts.syncsInBackground() {
		return s.applied.Load()
	}
	return s.ulog.Synced()
}

// MakeDurable waits until what is applied is safe as the sync mode promises, and returns Durable.
func (s *Store) MakeDurable() (uint64, error) {
	if !s.opts.syncsInBackground() {
		if err := s.Sync(); err != nil {
			return 0, err
		}
	}
	return s.Durable(), nil
}

// ApplyMaster takes a run of the master's records: when it returns nil they are in the log (written; MakeDurable syncs) and
// applied. The batch must follow Position. Calls take turns. Errors: ErrNotFollowing, replica.ErrStream for a batch that doesn't
// follow, ErrDiskFull, ErrNoMemory, ErrClosed, and the log's failure. It may block while memory waits for a checkpoint.
func (s *Store) ApplyMaster(b *replica.Batch) error {
	if s.admission.removed.Load() && s.opts.Consensus == nil { // in a cluster, the Raft log has already confirmed the records
		return ErrFilesRemoved
	}
	s.roleMu.Lock()
	defer s.roleMu.Unlock()
	s.checkpointer.rotateMu.Lock()
	defer s.checkpointer.rotateMu.Unlock()
	for from := 0; from < len(b.Ops); {
		to, n := s.chunk(b, from)
		if err := s.admitChunk(n); err != nil {
			return err
		}
		if err := s.applyChunk(b, from, to); err != nil {
			return err
		}
		from = to
	}
	return nil
}

// chunk returns the end of the records from `from` on that are staged under one lock, and how many bytes they take in the log.
func (s *Store) chunk(b *replica.Batch, from int) (to int, bytes int64) {
	most := min(chunkBytes, s.opts.SegmentBytes/8)
	for to = from; to < len(b.Records); to++ {
		r := &b.Records[to]
		n := int64(len(r.Head) + len(r.Body) + recordCost)
		if to > from && bytes+n > most {
			break
		}
		bytes += n
	}
	return to, bytes
}

const (
	chunkBytes = 1 << 20
	recordCost = 40 // of a record in the log beside head and body, bytes
)

func (s *Store) applyChunk(b *replica.Batch, from, to int) error {
	s.lockIndex()
	err := s.endedLocked()
	switch {
	case err != nil:
	case s.master == "":
		err = ErrNotFollowing
	case from == 0 && s.ulog.Staged() != b.After:
		err = fmt.Errorf("%w: they follow LSN %d with checksum %08x, but this log is at LSN %d with checksum %08x", replica.ErrStream,
			b.After.LSN, b.After.Chain, s.ulog.Staged().LSN, s.ulog.Staged().Chain)
	}
	if err != nil {
		s.unlockIndex()
		return err
	}
	for i := from; i < to; i++ {
		op, r := &b.Ops[i], &b.Records[i]
		s.stageHeadLocked(op, r.Head, r.Body)
		if op.Due != 0 {
			s.timekeeper.wakeAtLocked(op.Due)
		}
	}
	f := commitWaiter{applied: s.staged, wake: s.system.wake}
	s.unlockIndex()
	return s.awaitApplied(&f)
}

// admitChunk waits until memory and log have room for records that take n bytes in the log.
func (s *Store) admitChunk(n int64) error {
	s.awaitCheckpoint(n)
	if s.admission.spendDisk(n) {
		s.admission.watchDisk()
	}
	s.mu.Lock()
	fits := s.admission.bodyFitsLocked(n) // and goes on to fit: nobody else stages records on a slave
	s.mu.Unlock()
	if !fits {
		if err := s.makeRoom(n); err != nil {
			return err
		}
	}
	return s.admission.awaitMemory(func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if err := s.endedLocked(); err != nil || !s.admission.full.Load() {
			return err
		}
		return ErrDiskFull
	})
}

// AppliedLSN is the LSN of the last record that is applied.
func (s *Store) AppliedLSN() uint64 { return s.applied.Load() }

// What follows is the master's side. Its streams, and for whom the log is retained, are of package replica.

// OpenStream returns a stream of the records behind after, for the slave of this name.
func (s *Store) OpenStream(name string, after ulog.Position) (*replica.Stream, error) {
	return s.streams.Open(name, after)
}

// Retention says for which slaves the log is retained.
func (s *Store) Retention() *replica.Retention { return s.retention }

// BehindBytes is how many bytes of the log, about, lie behind lsn: for people.
func (s *Store) BehindBytes(lsn uint64) int64 {
	if lsn >= s.ulog.Written().LSN {
		return 0
	}
	at, _ := s.ulog.PlaceOf(lsn)
	return s.BytesFrom(at)
}

// BytesFrom is how many bytes of the log, about, lie behind a place, such as a stream's: for people.
func (s *Store) BytesFrom(at ulog.Place) int64 { return s.ulog.Behind(at) }

// Unsynced says whether records are written that are not on the disk yet: those a stream doesn't give.
func (s *Store) Unsynced() bool { return s.ulog.Written().LSN > s.ulog.Synced() }

// SyncedLSN is the LSN up to which the log is known to be on the disk.
func (s *Store) SyncedLSN() uint64 { return s.ulog.Synced() }

// SyncWritten brings what is written behind lsn to the disk, unless somebody else has brought any of it there.
func (s *Store) SyncWritten(lsn uint64) error {
	if s.ulog.Synced() > lsn {
		return nil
	}
	return s.Sync()
}

// Sums returns what the log says of these LSNs.
func (s *Store) Sums(lsns []uint64) (ulog.Sums, error) {
	sums, err := ulog.SumsOf(folder.LogPath(s.dir), s.Position(), lsns)
	return sums, folder.Classify(err)
}

// Node is the number of this folder's log: no other folder has it.
func (s *Store) Node() [16]byte { return s.ulog.ID() }

// ReplicatedTo tells that n slaves follow, and that the log is durable up to lsn on Options.MinSlaves of them; 0 if there are not as
// many.
func (s *Store) ReplicatedTo(lsn uint64, n int) { s.quorum.replicatedTo(lsn, n) }

// QuorumState returns how semi-synchronous answers stand.
func (s *Store) QuorumState() QuorumState { return s.quorum.state() }
