package storage

import (
	"time"

	"qserver/storage/folder"
	"qserver/storage/replica"
	"qserver/storage/ulog"
)

// This file keeps names that release ae20f92 exported.

// Backoff releases the picked message with a delay that doubles with each failed delivery.
//
// Deprecated: Use [Session.Fail] with [ByBackoff].
func (sess *Session) Backoff(name []byte, pick Pick, delay time.Duration) error {
	if delay <= 0 { // Fail would apply the queue's backoff
		return sess.Release(name, pick, 0)
	}
	return sess.Fail(name, pick, Failure{How: ByBackoff, Delay: delay})
}

// GiveBack releases the messages of a queue that the session holds without a lease.
//
// Deprecated: Use [Session.ReleaseUnleased].
func (sess *Session) GiveBack(name []byte) { sess.ReleaseUnleased(name) }

// CommitRound commits the session's records.
//
// Deprecated: Use [Session.Commit].
func (sess *Session) CommitRound() error { return sess.Commit() }

// AwaitsSync reports whether Commit will wait for the disk or for slaves.
//
// Deprecated: Use [Session.Awaits].
func (sess *Session) AwaitsSync() bool {
	disk, slaves := sess.Awaits()
	return disk || slaves
}

// Batch is a decoded run of replicated records.
//
// Deprecated: Use [replica.Batch].
type Batch = replica.Batch

// Feed reads the log for one slave.
//
// Deprecated: Use [replica.Stream].
type Feed = replica.Stream

// Feed returns a stream of the records after a position.
//
// Deprecated: Use [Store.OpenStream].
func (s *Store) Feed(name string, after ulog.Position) (*Feed, error) {
	return s.OpenStream(name, after)
}

// Errors of replication.
//
// Deprecated: Use the same names in package replica.
var (
	ErrDiverged     = replica.ErrDiverged
	ErrPositionGone = replica.ErrPositionGone
	ErrStream       = replica.ErrStream
)

// KeptFor is a slave for which the log is retained.
//
// Deprecated: Use [replica.Retained].
type KeptFor = replica.Retained

// Keep retains the log after lsn for a slave.
//
// Deprecated: Use [Store.Retention] and [replica.Retention.Retain].
func (s *Store) Keep(name string, lsn uint64) { s.retention.Retain(name, lsn) }

// Kept lists the known slaves.
//
// Deprecated: Use [Store.Retention] and [replica.Retention.Slaves].
func (s *Store) Kept() []KeptFor { return s.retention.Slaves() }

// Shared records how many slaves follow, and that enough of them have the log up to lsn.
//
// Deprecated: Use [Store.ReplicatedTo].
func (s *Store) Shared(lsn uint64, slaves int) { s.ReplicatedTo(lsn, slaves) }

// SharedState is the state of semi-synchronous replication.
//
// Deprecated: Use [QuorumState].
type SharedState struct {
	Need    int
	Away    bool
	Refuse  bool
	LSN     uint64
	Late    int64
	Timeout time.Duration
}

// SharedState returns the state of semi-synchronous replication.
//
// Deprecated: Use [Store.QuorumState].
func (s *Store) SharedState() SharedState {
	state := s.QuorumState()
	return SharedState{
		Need:    state.Need,
		Away:    state.Degraded,
		Refuse:  state.Refuses,
		LSN:     state.LSN,
		Late:    state.Timeouts,
		Timeout: state.Timeout,
	}
}

// Yield turns a master into a slave.
//
// Deprecated: Use [Store.StepDown].
func (s *Store) Yield(master string) error { return s.StepDown(master) }

// Turn makes a slave follow another master.
//
// Deprecated: Use [Store.SwitchMaster].
func (s *Store) Turn(master string) error { return s.SwitchMaster(master) }

// Sums holds a log's checksums at some LSNs.
//
// Deprecated: Use [ulog.Sums].
type Sums = ulog.Sums

// SumsOf returns the checksums of a data directory's log at these LSNs.
//
// Deprecated: Use [ulog.SumsOf] with [folder.LogPath].
func SumsOf(dir string, end ulog.Position, lsns []uint64) (Sums, error) {
	sums, err := ulog.SumsOf(folder.LogPath(dir), end, lsns)
	return sums, folder.Classify(err)
}

// Progress is called periodically during long work on a data directory.
//
// Deprecated: Use Progress of package offline.
type Progress = func(step string, done, total int64)

// CopyReady reports whether dir has a snapshot for the next Open to install.
//
// Deprecated: Use [folder.CopyReady].
func CopyReady(dir string) bool { return folder.CopyReady(dir) }

// Discard empties a data directory that no server has open.
//
// Deprecated: Use [folder.Discard].
func Discard(dir string) error { return folder.Discard(dir) }

// WriteFile replaces a file atomically.
//
// Deprecated: Use [folder.WriteFile].
func WriteFile(path string, data []byte) error { return folder.WriteFile(path, data) }
