package storage

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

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

	if format < max(s.stagedFormat, queue.BaseFormat) {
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

// FormatBlockers returns a human-readable list of what keeps this server from accepting format. It is empty if nothing
// does.
func (s *Store) FormatBlockers(format int) string {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	if s.ix.Format() >= format {
		return ""
	}

	var blockers []string
	if s.opts.MaxFormat < format {
		blockers = append(blockers, fmt.Sprint("-max-format ", s.opts.MaxFormat))
	}

	accepted := s.retention.OutdatedFormats()
	for _, name := range slices.Sorted(maps.Keys(accepted)) {
		if accepted[name] < format {
			blockers = append(blockers, s.describeOutdatedSlave(name))
		}
	}
	return strings.Join(blockers, ", ")
}

// describeOutdatedSlave names a slave that is not known to accept the newest format.
func (s *Store) describeOutdatedSlave(name string) string {
	switch {
	case name == replica.UnnamedMaster:
		return "the former master"
	case slices.Contains(s.retention.Connected(), name):
		return "slave " + name + " (it or one of its slaves has an older version or -max-format)"
	}
	return "slave " + name + " (disconnected)"
}

// activateFormat activates format for a request that needs it, unless it is active already. It may block, and the index
// must not be locked. An ErrOldFormat names what holds the format back.
func (s *Store) activateFormat(format int) error {
	for s.Format() < format {
		if err := s.checkCanActivate(); err != nil {
			return err
		}

		blockers, err := s.tryActivateFormat(format)
		if err != nil {
			return err
		}
		if blockers != "" {
			return fmt.Errorf("%w: it needs data format %d, which is held back by %s", ErrOldFormat, format, blockers)
		}

		if err := s.flush(); err != nil { // another request may have staged the record
			return err
		}
	}
	return nil
}

// tryActivateFormat activates format, or returns what holds it back. It may do neither if a replica joins meanwhile, or
// if checkCanActivate begins to fail.
func (s *Store) tryActivateFormat(format int) (blockers string, err error) {
	if cluster := s.opts.Consensus; cluster != nil {
		return cluster.ActivateFormat(format)
	}

	if blockers := s.FormatBlockers(format); blockers != "" {
		return blockers, nil
	}
	return "", s.UpgradeFormatTo(format)
}

// checkCanActivate returns an error if the store cannot write the record that activates a format.
func (s *Store) checkCanActivate() error {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	if err := s.checkAcceptsChangesLocked(); err != nil {
		return err
	}
	if s.admission.diskFull.Load() {
		return ErrDiskFull
	}
	return nil
}

// UpgradeFormatTo activates the newest data format that this server and its slaves can read, up to the given one. It
// does nothing and returns nil if that format is not newer, if the store accepts no changes, or if the disk is full.
func (s *Store) UpgradeFormatTo(format int) error {
	s.lockIndex()
	format = min(format, s.readableFormatLocked())
	if format <= max(s.stagedFormat, queue.BaseFormat) {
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

// announceBaseFormatLocked stages the record that activates queue.BaseFormat, if the history lacks it. next is the
// record of its own that this node is about to stage. Replicas of other releases thus switch before they receive
// anything new, and a node that writes nothing leaves its history as it is.
//
// A master's first record is an epoch or its first receipts, so no caller that predicts an LSN is affected.
func (cm *committer) announceBaseFormatLocked(next *queue.Op) {
	comesFirst := next.Kind == queue.KindEpoch || next.Kind == queue.KindFormat
	if cm.stagedFormat < queue.BaseFormat && !comesFirst {
		cm.stageSystemLocked(&queue.Op{Kind: queue.KindFormat, ID: queue.BaseFormat})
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
