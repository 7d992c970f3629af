package storage

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"qserver/storage/queue"
	"qserver/storage/replica"
)

// ErrOldFormat is returned for an operation that needs a record format that is not active yet.
var ErrOldFormat = errors.New("not available until all servers are upgraded")

// Format returns the active record format.
func (s *Store) Format() int {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()
	return s.ix.Format()
}

// NoteReader records that a slave reads formats up to the given one, so that no newer one is written while it follows.
// It returns false, and records nothing, if a newer one is active already.
func (s *Store) NoteReader(name string, format int) bool {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	activeFormat := max(s.stagedFormat, queue.RecordFormat) // RecordFormat is active from the start
	if format < activeFormat {
		return false
	}

	s.retention.Reads(name, format)
	return true
}

// Reads returns the newest record format that this server and its slaves accept.
func (s *Store) Reads() int {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()
	return s.readableFormatLocked()
}

// readableFormatLocked returns the newest record format that this server and its slaves accept. It is never older than
// the active format.
func (cm *committer) readableFormatLocked() int {
	active := cm.ix.Format()
	acceptedByAll := min(cm.opts.MaxFormat, cm.retention.CommonFormat())
	return max(active, acceptedByAll)
}

// FormatHeldBy returns a human-readable list of what keeps this server from accepting the newest format. It is empty if
// nothing does.
func (s *Store) FormatHeldBy() string {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	if s.ix.Format() >= queue.AutomaticFormat {
		return ""
	}

	var blockers []string
	if s.opts.MaxFormat < queue.NewestFormat {
		blockers = append(blockers, fmt.Sprint("-max-format ", s.opts.MaxFormat))
	}
	for _, name := range s.retention.Outdated() {
		if name == replica.UnnamedMaster {
			blockers = append(blockers, "the former master")
		} else {
			blockers = append(blockers, "slave "+name)
		}
	}
	return strings.Join(blockers, ", ")
}

// checkFormatLocked returns ErrOldFormat if records of this format must not be written yet.
func (cm *committer) checkFormatLocked(format int) error {
	if format > cm.ix.Format() {
		return fmt.Errorf("%w: it needs data format %d; "+
			"qserver status shows what holds the format back, such as -max-format", ErrOldFormat, format)
	}
	return nil
}

// activateFormat activates format for a request that needs it, unless it is active already. It may block, and the index
// must not be locked. An ErrOldFormat names what holds the format back.
func (s *Store) activateFormat(format int) error {
	if s.Format() >= format {
		return nil
	}
	if err := s.UpgradeFormatTo(format); err != nil {
		return err
	}

	s.indexMu.Lock()
	defer s.indexMu.Unlock()
	if err := s.checkAcceptsChangesLocked(); err != nil {
		return err
	}
	return s.checkFormatLocked(format)
}

// UpgradeFormat activates the newest format up to queue.AutomaticFormat that this server and its slaves accept, if it
// is the master. Outside a cluster, Open arranges for it to be called. In a cluster, the caller must first check all
// other nodes.
func (s *Store) UpgradeFormat() error { return s.UpgradeFormatTo(queue.AutomaticFormat) }

// UpgradeFormatTo activates the newest data format that this server and its slaves can read, up to the given one. It
// does nothing and returns nil if that format is not newer, if the store accepts no changes, or if the disk is full.
func (s *Store) UpgradeFormatTo(format int) error {
	s.lockIndex()
	format = min(format, s.readableFormatLocked())
	current := max(s.stagedFormat, queue.RecordFormat) // RecordFormat is active from the start
	if format <= current {
		s.unlockIndex()
		return nil
	}
	if s.checkAcceptsChangesLocked() != nil || s.admission.diskFull.Load() {
		s.unlockIndex()
		return nil
	}

	s.stageSystemLocked(&queue.Op{Kind: queue.KindFormat, ID: uint64(format)})
	s.unlockIndex()
	return s.flush()
}

// formatLoop activates the newest format once the last slave is upgraded.
func (s *Store) formatLoop(ctx context.Context) {
	if format := s.Format(); format > s.opts.MaxFormat {
		s.log.Warn("-max-format has no effect: the data directory already has a newer format", "format", format)
	}
	if s.opts.Consensus != nil {
		return // a cluster upgrades only after it has checked all nodes
	}

	for s.Format() < min(s.opts.MaxFormat, queue.AutomaticFormat) {
		// While a slave holds the format back, this does nothing and returns nil. An error is a failed write.
		if err := s.UpgradeFormat(); err != nil {
			return
		}

		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
		}
	}
}

// fenceTree marks the tree so that older releases refuse it. It runs before the record that activates a format is
// written to the log. Without the fence, a release of format 2 that is started after a crash would report that record
// as corruption. Later releases recognize it as newer.
func (s *Store) fenceTree(format int) {
	if err := s.checkpointer.file.Fence(); err != nil {
		s.log.Warn("cannot record the new data format in the tree; the next checkpoint will", "err", err)
	}

	if s.applied.Load() > 0 { // not worth reporting for a new data directory
		s.log.Info("data format upgraded: older releases can no longer open this directory or replicate from it",
			"format", format)
	}
}
