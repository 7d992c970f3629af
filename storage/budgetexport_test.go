package storage

import (
	"context"
	"time"

	"qserver/internal/attempts"
)

// StartSlowly starts a store from OpenPassive with the slowest checkpoint there can be: in a synctest bubble, it runs only while everybody else
// waits. observe is called before each run, when memory is at its peak.
func StartSlowly(s *Store, observe func()) {
	ctx, cancel := context.WithCancel(context.Background())
	s.cancel = cancel
	s.wg.Go(func() { s.timekeeper.loop(ctx) })
	s.wg.Go(func() {
		for ctx.Err() == nil {
			time.Sleep(97 * time.Millisecond) // out of step with the timekeeper
			select {
			case <-s.admission.short:
				observe()
				s.checkpointer.relievePressure(ctx)
			default:
			}
		}
	})
}

// FreeScratch frees the buffers that checkpoints share.
func FreeScratch(s *Store) {
	s.checkpointer.treeMu.Lock()
	defer s.checkpointer.treeMu.Unlock()
	s.checkpointer.file.FreeScratch()
}

// RetryBytes is the memory for tracking retries and handled failures, and of the bodies for the job log, which have their own budgets.
func RetryBytes(s *Store) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	bodies, _ := s.ix.Recorder().Bytes()
	return s.ix.RetryBytes() + s.ix.FailureGroupBytes() + bodies
}

// Recorded returns attempts.Recorder.Bytes, and the number of running deliveries.
func Recorded(s *Store) (bodies, unproven int64, working int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	bodies, unproven = s.ix.Recorder().Bytes()
	return bodies, unproven, len(s.ix.Working())
}

// SetJobLog replaces Options.JobLog.
func SetJobLog(s *Store, log attempts.Log) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ix.Recorder().Log = log
}

// EvictableAndReservedBytes returns the memory that is counted for messages, and for reservations.
func EvictableAndReservedBytes(s *Store) (messages, reservations int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ix.Bytes(), s.ix.ReservedBytes()
}

// UnevictableBytes returns the memory that is counted for queues and reservations.
func UnevictableBytes(s *Store) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ix.QueueBytes() + s.ix.ReservedBytes()
}

// LimitReservations sets the limit on all reservations.
func LimitReservations(s *Store, total int64) {
	s.lockIndex()
	defer s.unlockIndex()
	s.ix.LimitReservations(total)
}
