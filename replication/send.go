package replication

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"log/slog"
	"os"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"qserver/internal/wallclock"
	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/replica"
	"qserver/storage/ulog"
)

// connectedSlave is the master's state for one slave's connection. mu guards the fields after it.
type connectedSlave struct {
	name      string
	sid       int
	node      [16]byte
	maxFormat int // newest format of records that it reads
	address   string
	version   string
	since     time.Time
	conn      *connection

	mu                   sync.Mutex
	state                State
	applied, durable     uint64
	lastAck              time.Time
	lag                  lagClock
	clock                wallclock.Offset
	sent                 []sentBatch // not acked
	ackedLogOffset       ulog.Place
	copied, snapshotSize int64
}

// sentBatch is the end of a batch that was sent but is not acknowledged yet. It serves to compute the lag in bytes.
type sentBatch struct {
	lsn uint64
	at  ulog.Place
}

// withLock calls change with sl.mu held.
func (sl *connectedSlave) withLock(change func()) {
	sl.mu.Lock()
	defer sl.mu.Unlock()
	change()
}

const (
	targetFrameBytes = 256 << 10             // target size of the records in a frame
	maxReusedBytes   = 16 * targetFrameBytes // a larger buffer is not kept for the next frame
	syncWithin       = 3 * time.Millisecond  // how long records wait for a client's fsync before sendRecords starts one
)

// serveStream sends records to a slave and reads its acks, until either fails. It closes the connection.
func (m *Master) serveStream(store *storage.Store, slave *connectedSlave, records *replica.Stream) error {
	ackErr := make(chan error, 1)
	m.wg.Go(func() {
		ackErr <- m.readAcks(store, slave, records)
		slave.conn.Close() // interrupts a write, which has no deadline: a slave that acks may be slow, but is alive
	})

	sendErr := m.sendRecords(store, slave, records, ackErr)
	slave.conn.Close()
	readErr := <-ackErr

	// A failed read closes the connection, and is then the real cause of the failed send.
	if sendErr == nil || isConnClosed(sendErr) {
		return readErr
	}
	return sendErr
}

// sendRecords streams the log to a slave, with heartbeats in between, until sending fails or the goroutine that reads
// the slave's acks sends its error to ackErr.
//
// Only fsynced records are sent, so that the slave never has one that the master could lose in a crash. If no client
// causes an fsync within syncWithin, sendRecords starts one itself.
func (m *Master) sendRecords(
	store *storage.Store, slave *connectedSlave, records *replica.Stream, ackErr chan error,
) error {
	sender := recordSender{
		store:          store,
		slave:          slave,
		records:        records,
		ackErr:         ackErr,
		batchDelay:     m.batchDelay(),
		heartbeatTimer: time.NewTimer(0), // the slave reports that it follows only after the first frame
		waitTimer:      time.NewTimer(0),
	}
	defer sender.heartbeatTimer.Stop()
	defer sender.waitTimer.Stop()

	for {
		if err := sender.sendOrWait(); err != nil {
			return err
		}
	}
}

// recordSender is the state of one call of sendRecords.
type recordSender struct {
	store      *storage.Store
	slave      *connectedSlave
	records    *replica.Stream
	ackErr     chan error
	batchDelay time.Duration

	heartbeatTimer *time.Timer
	waitTimer      *time.Timer
	syncCountdown  syncCountdown
	buf            []byte // reused for the next frame
}

// sendOrWait sends one frame of fsynced records or, if there are none, waits for some.
func (s *recordSender) sendOrWait() error {
	// Start a frame, and fill it with the next records from the log.
	emptyFrame := beginRecords(s.buf[:0])
	frame, count, end, err := s.records.Append(emptyFrame, targetFrameBytes)
	if err != nil {
		return err
	}
	s.buf = frame
	if count == 0 {
		return s.awaitRecordsAfter(end.LSN)
	}

	head := recordsHead{end: end, count: uint32(count)}
	if err := s.slave.sendBatch(s.store, s.records, head, frame); err != nil {
		return err
	}
	s.resetAfterBatch()
	if len(frame) >= targetFrameBytes {
		return nil
	}

	// The frame was not full. Ignore new records for a moment, so that they share a frame.
	return s.pause(s.batchDelay)
}

// awaitRecordsAfter waits for records after lsn. If some are written but no client has fsynced them in time, it fsyncs
// them instead.
func (s *recordSender) awaitRecordsAfter(lsn uint64) error {
	// The countdown starts when it first sees unsynced records. While there are none, it returns noTimeout.
	untilSyncDue := s.syncCountdown.startOrContinue(s.store)
	if untilSyncDue == 0 {
		s.syncCountdown.stop()
		return s.store.SyncWritten(lsn)
	}

	return s.wait(s.records.More(), untilSyncDue)
}

// resetAfterBatch prepares the countdown and the buffer for the next frame. Heartbeats continue between records,
// because they also measure the slave's clock.
func (s *recordSender) resetAfterBatch() {
	s.syncCountdown.stop()
	if cap(s.buf) > maxReusedBytes {
		s.buf = nil // do not keep the memory of a large body
	}
}

// pause waits for up to duration, even if new records arrive. It returns an error if the stream must end.
func (s *recordSender) pause(duration time.Duration) error { return s.wait(nil, duration) }

// wait returns after a signal on wake, which may be nil, after the timeout, or after sending a heartbeat that is due.
// It returns an error if the stream must end.
func (s *recordSender) wait(wake <-chan struct{}, timeout time.Duration) error {
	var elapsed <-chan time.Time
	if timeout != noTimeout {
		s.waitTimer.Reset(timeout)
		elapsed = s.waitTimer.C
	}

	select {
	case <-wake:
	case <-elapsed:
	case <-s.heartbeatTimer.C:
		if err := s.slave.sendHeartbeat(s.store, s.records); err != nil {
			return err
		}
		s.heartbeatTimer.Reset(heartbeatEvery)
	case <-s.records.Lost(): // the slave is too far behind
		return errLogNotRetained
	case err := <-s.ackErr:
		s.ackErr <- err // serveStream receives from ackErr too
		return err
	}
	return nil
}

// noTimeout stands for a wait without a time limit.
const noTimeout = time.Duration(-1)

// syncCountdown limits how long written records wait for a client's fsync. The zero value is stopped.
type syncCountdown struct{ deadline time.Time }

// stop resets the countdown, so that it starts again for the next unsynced records.
func (c *syncCountdown) stop() { c.deadline = time.Time{} }

// startOrContinue returns how much longer the unsynced records of store may wait, or 0 if their fsync is due. It starts
// the countdown when it first sees such records. If there are none, it returns noTimeout.
func (c *syncCountdown) startOrContinue(store *storage.Store) time.Duration {
	switch {
	case !store.Unsynced():
		c.stop()
		return noTimeout
	case c.deadline.IsZero():
		c.deadline = time.Now().Add(syncWithin)
		return syncWithin
	default:
		return max(0, time.Until(c.deadline))
	}
}

// sendBatch completes a records frame with the master's position, sends it, and notes it for measuring the lag.
func (sl *connectedSlave) sendBatch(
	store *storage.Store, records *replica.Stream, head recordsHead, frame []byte,
) error {
	head.synced = store.SyncedLSN()
	head.behind = uint64(records.Behind())
	frame = head.endRecords(frame)

	if err := sl.conn.sendWithoutDeadline(frame); err != nil {
		return err
	}

	sl.recordSent(head.end.LSN, head.synced, records.Place())
	return nil
}

// sendHeartbeat tells the slave the master's position and time.
func (sl *connectedSlave) sendHeartbeat(store *storage.Store, records *replica.Stream) error {
	beat := heartbeat{
		synced: store.SyncedLSN(),
		behind: uint64(records.Behind()),
		time:   uint64(heartbeatTime(store)),
	}
	return sl.conn.sendWithoutDeadline(beat.append(nil))
}

// readAcks reads the slave's acks, and passes its progress to log retention and to waiting commits. It returns when the
// connection fails or falls silent, or when the log is no longer retained for the slave.
func (m *Master) readAcks(store *storage.Store, slave *connectedSlave, records *replica.Stream) error {
	for {
		received, err := slave.readAck(store)
		if err != nil {
			return err
		}

		// An ack carries the slave's time, as well as its progress.
		masterTime := time.UnixMilli(heartbeatTime(store))
		slave.updateClockOffset(&received, masterTime)
		advanced := slave.recordAck(&received)

		// Retain frees the log up to the ack, and marks the slave as recently seen. A slave that does not accept the
		// newest record format needs that mark even while idle: it keeps the master from switching to that format.
		holdsBackFormat := slave.maxFormat < queue.NewestFormat
		if advanced || holdsBackFormat {
			store.Retention().Retain(slave.name, received.durable)
			m.mu.Lock()
			m.notifyChangeLocked()
			m.mu.Unlock()
		}
		m.reportReplicated(store)

		select {
		case <-records.Lost():
			return errLogNotRetained
		default:
		}
	}
}

// readAck reads the slave's next frame, which must acknowledge only records that store has fsynced.
func (sl *connectedSlave) readAck(store *storage.Store) (received ack, err error) {
	kind, payload, err := sl.conn.nextWithin(IdleTimeout)
	if err != nil {
		return received, err
	}
	if kind != kindAck {
		return received, fmt.Errorf("%w: kind %d from a slave", ErrFrame, kind)
	}
	if err := received.parse(payload); err != nil {
		return received, err
	}

	ackedLSN := max(received.applied, received.durable)
	if syncedLSN := store.SyncedLSN(); ackedLSN > syncedLSN {
		return received, fmt.Errorf("%w: an ack of record %d, but the last available record is %d",
			ErrFrame, ackedLSN, syncedLSN)
	}
	return received, nil
}

// sendSnapshot writes a snapshot of the store to a temporary file and sends it. The slave then installs it and
// reconnects. Only one snapshot is made at a time, under m.snapshotMu.
func (m *Master) sendSnapshot(store *storage.Store, slave *connectedSlave, log *slog.Logger) error {
	slave.withLock(func() { slave.state = StateSnapshot })
	begin := time.Now()

	// Waiting for the lock and writing the file can take long, so heartbeats keep the slave from timing out. If one
	// fails, the next progress report returns its error, which aborts the work.
	stopHeartbeats, heartbeatErr := startHeartbeats(store, slave.conn)
	defer stopHeartbeats() // safe to call twice
	progress := &snapshotReporter{slave: slave, log: log, heartbeatErr: heartbeatErr}
	progress.logs.Interval = progressLogInterval

	if err := m.lockSnapshot(progress); err != nil {
		return err
	}
	defer m.snapshotMu.Unlock()

	path, err := store.WriteSnapshot(slave.name, progress.writing)
	stopHeartbeats() // sendFile needs the connection to itself
	if err != nil {
		return snapshotWriteError(err)
	}
	defer os.Remove(path)

	size, err := m.sendFile(store, slave, path, progress.sending)
	if err != nil {
		return err
	}

	log.Info("snapshot sent to the slave", "bytes", size, "seconds", time.Since(begin).Seconds())
	drainBeforeClose(slave.conn) // closing with unread input could lose the snapshot's end
	return nil
}

// snapshotWriteError turns a failure to write a snapshot into a *Refused for the slave. It returns err unchanged if the
// cause is a closed connection or a timeout.
func snapshotWriteError(err error) error {
	if isConnClosed(err) || errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	return &Refused{Code: CodeNoSnapshot, Text: "the master cannot create a snapshot: " + err.Error()}
}

// lockSnapshot takes m.snapshotMu, or fails if the slave disconnects first.
func (m *Master) lockSnapshot(progress *snapshotReporter) error {
	const pollInterval = 100 * time.Millisecond

	for !m.snapshotMu.TryLock() {
		// The report fails once a heartbeat to the slave has failed.
		if err := progress.report("waiting for another slave's snapshot", 0, 0); err != nil {
			return err
		}
		time.Sleep(pollInterval)
	}
	return nil
}

// snapshotReporter shows a snapshot's progress in the slave's status and in the log.
type snapshotReporter struct {
	slave        *connectedSlave
	log          *slog.Logger
	heartbeatErr func() error
	logs         rate.Sometimes
}

// writing records how many bytes of the snapshot's file have been written.
func (r *snapshotReporter) writing(done, total int64) error { return r.report("writing", done, total) }

// sending records how many bytes of the snapshot have been sent to the slave.
func (r *snapshotReporter) sending(done, total int64) error { return r.report("sending", done, total) }

// report records the progress of a step, in bytes. Its error aborts the step once a heartbeat has failed.
func (r *snapshotReporter) report(step string, done, total int64) error {
	r.slave.withLock(func() {
		r.slave.copied = done
		r.slave.snapshotSize = total
	})

	r.logs.Do(func() {
		r.log.Info("preparing a snapshot for the slave", "step", step, "bytes", done, "of", total)
	})

	return r.heartbeatErr()
}

// startHeartbeats sends heartbeats in the background, so that the slave does not time out while its snapshot is
// prepared. stop ends them and waits for that, and may be called more than once. failure returns the error of a failed
// send, or nil.
func startHeartbeats(store *storage.Store, conn *connection) (stop func(), failure func() error) {
	errCtx, fail := context.WithCancelCause(context.Background()) // only passes the error between goroutines
	stopped := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := sendHeartbeatsUntil(stopped, store, conn); err != nil {
			fail(err)
		}
	})

	stop = sync.OnceFunc(func() {
		close(stopped)
		wg.Wait()
	})
	failure = func() error { return context.Cause(errCtx) }
	return stop, failure
}

// sendHeartbeatsUntil sends heartbeats on conn until stopped is closed or a send fails.
func sendHeartbeatsUntil(stopped <-chan struct{}, store *storage.Store, conn *connection) error {
	tick := time.Tick(heartbeatEvery)
	for {
		select {
		case <-stopped:
			return nil
		case now := <-tick:
			beat := heartbeat{synced: store.SyncedLSN(), time: uint64(now.UnixMilli())}
			if err := conn.send(beat.append(nil)); err != nil {
				return err
			}
		}
	}
}

const (
	progressLogInterval = 5 * time.Second
	snapshotPiece       = 256 << 10
)

// sendFile sends the snapshot at path as a header frame, data frames and a trailer frame.
func (m *Master) sendFile(
	store *storage.Store, slave *connectedSlave, path string, progress func(done, total int64) error,
) (size int64, err error) {
	file, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return 0, err
	}
	size = info.Size()

	header := snapshotBegin{history: store.History(), size: uint64(size)}
	if err := slave.conn.send(header.append(nil)); err != nil {
		return 0, err
	}

	sum, err := slave.sendPieces(store, file, size, progress)
	if err != nil {
		return 0, err
	}

	trailer := snapshotEnd{size: uint64(size), sum: sum}
	return size, slave.conn.send(trailer.append(nil))
}

// sendPieces sends size bytes of file, and returns their checksum. It pauses after each piece so as not to slow down
// clients. The pauses depend on the time spent reading, not on the time spent waiting for the network.
func (sl *connectedSlave) sendPieces(
	store *storage.Store, file io.Reader, size int64, progress func(done, total int64) error,
) (sum uint32, err error) {
	pacer := store.NewPacer()
	buf := make([]byte, 0, frameHeaderLen+snapshotPiece)

	var sent int64
	for sent < size {
		readStart := time.Now()
		pieceSize := min(snapshotPiece, size-sent)
		frame, err := readPieceAsFrame(buf, file, pieceSize)
		if err != nil {
			return 0, err
		}
		sum = crc32.Update(sum, castagnoli, frame[frameHeaderLen:])
		readTime := time.Since(readStart)

		if err := sl.conn.send(frame); err != nil {
			return 0, err
		}
		sent += pieceSize

		if err := progress(sent, size); err != nil {
			return 0, err
		}

		pacer.Rest(2 * readTime) // the kernel needs about as long again to send it
	}
	return sum, nil
}

// readPieceAsFrame builds a data frame with the next size bytes of file in buf, which must have the capacity for it.
func readPieceAsFrame(buf []byte, file io.Reader, size int64) ([]byte, error) {
	frame := beginFrame(buf[:0], kindSnapshotData)
	frame = frame[:frameHeaderLen+size]

	payload := frame[frameHeaderLen:]
	if _, err := io.ReadFull(file, payload); err != nil {
		return nil, err
	}
	return endFrame(frame), nil
}
