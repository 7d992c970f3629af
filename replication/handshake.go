package replication

import (
	"errors"
	"fmt"

	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/replica"
	"qserver/storage/ulog"
)

// negotiate decides how to serve a slave that has sent the hello h. It returns modeStream with the records after the
// slave's position, which the caller must close, or modeSnapshot if the slave needs a snapshot. A slave that cannot be
// served gets a *Refused error. If the two logs differ, fetchSlaveChecksums serves to locate the exact record.
func (m *Master) negotiate(st *storage.Store, h *hello, slaveName string,
	fetchSlaveChecksums AskSums) (mode byte, records *replica.Stream, err error) {
	masterPos := st.Position()
	switch {
	case m.SID != 0 && int(h.sid) == m.SID:
		return 0, nil, &Refused{Code: CodeSID, Text: fmt.Sprintf("master and slave both have -sid %d: give each its own", m.SID)}
	case masterPos.LSN == 0:
		return 0, nil, &Refused{Code: CodeNotReady, Text: "this server has no data yet: it is waiting for a snapshot itself"}
	case h.position.LSN == 0: // the slave has no usable data
		return modeSnapshot, nil, nil
	case h.history != st.History(): // a master shares its history ID with all its replicas
		return 0, nil, refuseUnrelatedHistory(h)
	}

	// Refuse a slave that has records that this master lacks. Every promotion begins an epoch, so comparing the lists
	// of epochs reveals records that another master wrote.
	slaveOnlyRecords, commonLSN := OwnRecords(st.Epochs(), h.epochs, h.position.LSN)
	diverged := slaveOnlyRecords > 0
	ahead := h.position.LSN > masterPos.LSN
	if diverged || ahead {
		commonLSN = min(commonLSN, masterPos.LSN)
		return 0, nil, m.refuseSlaveOnlyRecords(st, h, commonLSN, diverged, fetchSlaveChecksums)
	}
	return m.streamOrSnapshot(st, h, slaveName, fetchSlaveChecksums)
}

// refuseUnrelatedHistory returns the *Refused for a slave whose data does not stem from this master's history.
func refuseUnrelatedHistory(h *hello) error {
	return &Refused{
		Code: CodeHistory,
		Own:  h.position.LSN,
		Text: fmt.Sprintf("the slave's data directory has %d records from an unrelated history: it was never a replica of this master; "+
			"if the master has lost its data, the slave may have the only copy: stop the master and run qserver promote -force on the slave", h.position.LSN),
	}
}

// streamOrSnapshot decides how the slave that has sent h catches up. Normally it returns a stream of the records after
// the slave's position. If those are gone, because a repair dropped them or the log was trimmed, the slave needs a
// snapshot, which overwrites its data. A slave that may have records which this master lacks gets a *Refused error. The
// caller must have checked that the epochs of both servers agree.
func (m *Master) streamOrSnapshot(st *storage.Store, h *hello, name string,
	fetchSlaveSums AskSums) (mode byte, records *replica.Stream, err error) {
	m.mu.Lock()
	gap := m.logGapEnd // the log is incomplete up to this LSN
	m.mu.Unlock()
	if h.position.LSN < gap {
		return modeSnapshot, nil, checkSafeToOverwrite(st, h, name)
	}

	records, err = st.OpenStream(name, h.position)
	switch {
	case errors.Is(err, replica.ErrPositionGone):
		return modeSnapshot, nil, checkSafeToOverwrite(st, h, name)
	case errors.Is(err, replica.ErrDiverged):
		const diverged = true // the epochs agree, but the checksums do not
		return 0, nil, m.refuseSlaveOnlyRecords(st, h, h.position.LSN, diverged, fetchSlaveSums)
	case err != nil:
		return 0, nil, err
	}
	return modeStream, records, nil
}

// checkSafeToOverwrite returns a *Refused if a snapshot could destroy records that only the slave has.
func checkSafeToOverwrite(st *storage.Store, h *hello, name string) error {
	if !st.MayLackRecordsOf(name, h.position.LSN) {
		return nil
	}
	return &Refused{Code: CodeDiverged, Text: "the slave has records that this master does not remember sending, and the update log is too short" +
		" to compare them; if the master was started on old data, the slave may have the only copy: move the slave's data directory aside," +
		" keep it, and start the slave empty"}
}

// refuseSlaveOnlyRecords counts the records that only the slave has, and returns a *Refused that reports them. Both
// logs agree at most up to maxCommonLSN. Unless knownToDiffer is set, the slave may merely be ahead of the master.
func (m *Master) refuseSlaveOnlyRecords(st *storage.Store, h *hello, maxCommonLSN uint64, knownToDiffer bool,
	fetchSlaveChecksums AskSums) error {
	byChecksum, err := FindDivergence(st.Sums, fetchSlaveChecksums, maxCommonLSN)
	if err != nil {
		return fmt.Errorf("find the slave's divergent records: %w", err)
	}

	// The checksums may show a difference but not where it begins, or be missing and show none at all.
	startUnknown := byChecksum.Diverged && !byChecksum.Known
	differenceMissed := knownToDiffer && byChecksum.Common == h.position.LSN
	if startUnknown || differenceMissed {
		return &Refused{Code: CodeDiverged, Text: "the slave has records that this master lacks; their number is unknown because the" +
			" update logs do not go back to where they diverge"}
	}

	r := &Refused{Code: CodeDiverged, Own: h.position.LSN - byChecksum.Common, Common: byChecksum.Common}
	if !byChecksum.Diverged && !knownToDiffer {
		r.Code = CodeAhead
		r.Text = fmt.Sprintf("the slave has %d more records than this master, which is at LSN %d", r.Own, r.Common)
		return r
	}
	r.Text = fmt.Sprintf("the slave has %d records that this master lacks, after LSN %d; if it is a former master, stop it and run"+
		" qserver rejoin, which saves them", r.Own, r.Common)
	return r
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
		master, peer = epochsFrom(master, first), epochsFrom(peer, first)
	}

	// Skip the epochs that both share.
	for len(master) > 0 && len(peer) > 0 && master[0] == peer[0] {
		master, peer = master[1:], peer[1:]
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

// epochsFrom drops the epochs before number.
func epochsFrom(epochs []queue.Epoch, number uint64) []queue.Epoch {
	for len(epochs) > 0 && epochs[0].Number < number {
		epochs = epochs[1:]
	}
	return epochs
}

// handshake sends the slave's hello and waits for the master's decision.
func (s *Slave) handshake(c *connection) (*welcome, error) {
	h := hello{
		sid:      uint16(s.SID),
		node:     s.Store.Node(),
		history:  s.Store.History(),
		position: s.Store.Position(),
		epochs:   s.Store.Epochs(),
		version:  s.Version,
	}
	if s.Store.NeedsCopy() {
		h.position = ulog.Position{} // its data is incomplete, so it requests a snapshot
	}
	if err := c.send(h.append(nil)); err != nil {
		return nil, err
	}
	w := new(welcome)
	return w, s.awaitWelcome(c, w)
}

// awaitWelcome waits for the master's response to the slave's hello. It parses an acceptance into w, and returns a
// refusal as a *Refused. Before it decides, the master may ask for checksums of this slave's log, to find where the two
// logs diverge.
func (s *Slave) awaitWelcome(c *connection, w *welcome) error {
	for range maxHandshakeFrames {
		kind, payload, err := c.nextWithin(searchTimeout)
		if err != nil {
			return err
		}

		switch kind {
		case kindAsk:
			if err := s.sendSums(c, payload); err != nil {
				return err
			}
		case kindRefused:
			return refusalError(payload)
		case kindWelcome:
			return w.parse(payload)
		default:
			return fmt.Errorf("%w: got kind %d, expected %d", ErrFrame, kind, kindWelcome)
		}
	}
	return fmt.Errorf("%w: the master sent too many handshake requests", ErrFrame)
}

// maxHandshakeFrames is how many frames a slave reads before the master must have decided. A search in 2^64 records
// needs fewer.
const maxHandshakeFrames = 64
