package replication

import (
	"errors"
	"fmt"

	"qserver/replication/release"
	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/replica"
	"qserver/storage/ulog"
)

// negotiate decides how to serve a slave that has sent its hello. It returns modeStream with the records after the
// slave's position, which the caller must close, or modeSnapshot if the slave needs a snapshot. A slave that cannot be
// served gets a *Refused error. If the two logs differ, fetchSlaveChecksums serves to locate the exact record.
func (m *Master) negotiate(store *storage.Store, slaveHello *hello, slaveName string,
	fetchSlaveChecksums AskSums) (mode byte, records *replica.Stream, err error) {
	if err := release.Check("the slave", slaveHello.version); err != nil {
		return 0, nil, &Refused{Code: CodeProtocol, Text: err.Error()}
	}

	masterPos := store.Position()
	switch {
	case m.SID != 0 && int(slaveHello.sid) == m.SID:
		reason := fmt.Sprintf("master and slave both have -sid %d: give each its own", m.SID)
		return 0, nil, &Refused{Code: CodeSID, Text: reason}
	case masterPos.LSN == 0:
		const reason = "this server has no data yet: it is waiting for a snapshot itself"
		return 0, nil, &Refused{Code: CodeNotReady, Text: reason}
	case slaveHello.position.LSN == 0: // the slave has no usable data
		return modeSnapshot, nil, nil
	case slaveHello.history != store.History(): // a master shares its history ID with all its replicas
		return 0, nil, refuseUnrelatedHistory(slaveHello)
	}

	// Refuse a slave that has records that this master lacks. Every promotion begins an epoch, so comparing the lists
	// of epochs reveals records that another master wrote.
	slaveOnlyRecords, commonLSN := OwnRecords(store.Epochs(), slaveHello.epochs, slaveHello.position.LSN)
	diverged := slaveOnlyRecords > 0
	ahead := slaveHello.position.LSN > masterPos.LSN
	if diverged || ahead {
		commonLSN = min(commonLSN, masterPos.LSN)
		return 0, nil, m.refuseSlaveOnlyRecords(store, slaveHello, commonLSN, diverged, fetchSlaveChecksums)
	}

	return m.streamOrSnapshot(store, slaveHello, slaveName, fetchSlaveChecksums)
}

// refuseUnrelatedHistory returns the *Refused for a slave whose data does not stem from this master's history.
func refuseUnrelatedHistory(slaveHello *hello) error {
	recordCount := slaveHello.position.LSN
	reason := fmt.Sprintf("the slave's data directory has %d records from an unrelated history; "+
		"if you restored the master on purpose, move the slave's data aside and start it empty; "+
		"if the master has lost its data, the slave may have the only copy: "+
		"stop the master and run qserver promote -force on the slave; see docs/recovery.md#the-master-returns-empty", recordCount)
	return &Refused{Code: CodeHistory, Own: recordCount, Text: reason}
}

// streamOrSnapshot decides how the slave that has sent slaveHello catches up. Normally it returns a stream of the
// records after the slave's position. If those are gone, because a repair dropped them or the log was trimmed, the
// slave needs a snapshot, which overwrites its data. A slave that may have records which this master lacks gets a
// *Refused error. The caller must have checked that the epochs of both servers agree.
func (m *Master) streamOrSnapshot(store *storage.Store, slaveHello *hello, name string,
	fetchSlaveSums AskSums) (mode byte, records *replica.Stream, err error) {
	m.mu.Lock()
	gapEnd := m.logGapEnd // the log is incomplete up to this LSN
	m.mu.Unlock()
	if slaveHello.position.LSN < gapEnd {
		return modeSnapshot, nil, checkSafeToOverwrite(store, slaveHello, name)
	}

	records, err = store.OpenStream(name, slaveHello.position)
	switch {
	case errors.Is(err, replica.ErrPositionGone):
		return modeSnapshot, nil, checkSafeToOverwrite(store, slaveHello, name)
	case errors.Is(err, replica.ErrDiverged):
		const diverged = true // the epochs agree, but the checksums do not
		return 0, nil, m.refuseSlaveOnlyRecords(store, slaveHello, slaveHello.position.LSN, diverged, fetchSlaveSums)
	case err != nil:
		return 0, nil, err
	}
	return modeStream, records, nil
}

// checkSafeToOverwrite returns a *Refused if a snapshot could destroy records that only the slave has.
func checkSafeToOverwrite(store *storage.Store, slaveHello *hello, name string) error {
	if !store.MayLackRecordsOf(name, slaveHello.position.LSN) {
		return nil
	}

	const reason = "the slave has records that this master does not remember sending, " +
		"and the update log is too short to compare them; " +
		"if the master was started on old data, the slave may have the only copy: " +
		"move the slave's data directory aside, keep it, and start the slave empty"
	return &Refused{Code: CodeDiverged, Text: reason}
}

// refuseSlaveOnlyRecords counts the records that only the slave has, and returns a *Refused that reports them. Both
// logs agree at most up to maxCommonLSN. Unless knownToDiffer is set, the slave may merely be ahead of the master.
func (m *Master) refuseSlaveOnlyRecords(
	store *storage.Store, slaveHello *hello, maxCommonLSN uint64, knownToDiffer bool, fetchSlaveChecksums AskSums,
) error {
	byChecksum, err := FindDivergence(store.Sums, fetchSlaveChecksums, maxCommonLSN)
	if err != nil {
		return fmt.Errorf("find the slave's divergent records: %w", err)
	}

	// The checksums may show a difference but not where it begins, or be missing and show none at all.
	startUnknown := byChecksum.Diverged && !byChecksum.Known
	differenceMissed := knownToDiffer && byChecksum.Common == slaveHello.position.LSN
	if startUnknown || differenceMissed {
		const reason = "the slave has records that this master lacks; " +
			"their number is unknown because the update logs do not go back to where they diverge"
		return &Refused{Code: CodeDiverged, Text: reason}
	}

	refusal := &Refused{Code: CodeDiverged, Own: slaveHello.position.LSN - byChecksum.Common, Common: byChecksum.Common}
	merelyAhead := !byChecksum.Diverged && !knownToDiffer
	if merelyAhead {
		refusal.Code = CodeAhead
		refusal.Text = fmt.Sprintf("the slave has %d more records than this master, which is at LSN %d",
			refusal.Own, refusal.Common)
		return refusal
	}

	refusal.Text = fmt.Sprintf("the slave has %d records that this master lacks, after LSN %d; "+
		"if it is a former master, stop it and run qserver rejoin, which saves them", refusal.Own, refusal.Common)
	return refusal
}

// OwnRecords counts the records that a peer has and its master lacks, and returns the LSN up to which both have the
// same. It compares their epochs, each of which is the range of records written by one master. Both lists must be
// sorted, oldest first. peerLSN is the peer's last record. If the epochs agree, the results are 0 and peerLSN.
//
// For example, if only the master has an epoch that begins at LSN 101, and the peer is at LSN 105, they are 5 and 100.
func OwnRecords(master, peer []queue.Epoch, peerLSN uint64) (peerOnlyCount, commonLSN uint64) {
	// Each server remembers its last epochs only, so start at the oldest that both may have.
	if len(master) > 0 && len(peer) > 0 {
		first := max(master[0].Number, peer[0].Number)
		master = epochsFrom(master, first)
		peer = epochsFrom(peer, first)
	}

	// Skip the epochs that both share.
	for len(master) > 0 && len(peer) > 0 && master[0] == peer[0] {
		master = master[1:]
		peer = peer[1:]
	}

	// The common records end before the first remaining epoch of either side. An epoch's LSN is its first record.
	commonLSN = peerLSN
	if len(master) > 0 {
		commonLSN = min(commonLSN, master[0].LSN-1)
	}
	if len(peer) > 0 {
		commonLSN = min(commonLSN, peer[0].LSN-1)
	}
	return peerLSN - commonLSN, commonLSN
}

// epochsFrom returns the epochs whose number is at least the given one. epochs must be sorted, oldest first.
func epochsFrom(epochs []queue.Epoch, number uint64) []queue.Epoch {
	for len(epochs) > 0 && epochs[0].Number < number {
		epochs = epochs[1:]
	}
	return epochs
}

// handshake sends the slave's hello and waits for the master's decision.
func (s *Slave) handshake(conn *connection) (*welcome, error) {
	slaveHello := hello{
		sid:      uint16(s.SID),
		node:     s.Store.Node(),
		history:  s.Store.History(),
		position: s.Store.Position(),
		epochs:   s.Store.Epochs(),
		version:  s.Version,
	}
	if s.Store.NeedsSnapshot() {
		slaveHello.position = ulog.Position{} // its data is incomplete, so it requests a snapshot
	}

	if err := conn.send(slaveHello.append(nil)); err != nil {
		return nil, err
	}

	reply := new(welcome)
	err := s.awaitWelcome(conn, reply)
	return reply, err
}

// awaitWelcome waits for the master's response to the slave's hello. It parses an acceptance into reply, and returns a
// refusal as a *Refused. Before it decides, the master may ask for checksums of this slave's log, to find where the two
// logs diverge.
func (s *Slave) awaitWelcome(conn *connection, reply *welcome) error {
	for range maxHandshakeFrames {
		kind, payload, err := conn.nextWithin(searchTimeout)
		if err != nil {
			return err
		}

		switch kind {
		case kindAsk:
			if err := s.sendSums(conn, payload); err != nil {
				return err
			}
		case kindRefused:
			return refusalError(payload)
		case kindWelcome:
			return reply.parse(payload)
		default:
			return fmt.Errorf("%w: got kind %d, expected %d", ErrFrame, kind, kindWelcome)
		}
	}

	return fmt.Errorf("%w: the master sent too many handshake requests", ErrFrame)
}

// maxHandshakeFrames is how many frames a slave reads before the master must have decided. A search in 2^64 records
// needs fewer.
const maxHandshakeFrames = 64
