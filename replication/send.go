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
	"sync/atomic"
	"time"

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

	sendsTimes atomic.Bool // see timedAck

	mu               sync.Mutex
	state            State
	applied, durable uint64
	lastAck          time.Time
	lag              lagClock
	clock            wallclock.Offset
	sent             []sentBatch // not acked
	ackedAt          ulog.Place
	copied, copySize int64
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
func (m *Master) serveStream(st *storage.Store, sl *connectedSlave, records *replica.Stream) error {
	failed := make(chan error, 1)
	m.wg.Go(func() {
		failed <- m.readAcks(st, sl, records)
		sl.conn.Close() // interrupts a write, which has no deadline: a slave that acks may be slow, but is alive
	})
	err := m.sendRecords(st, sl, records, failed)
	sl.conn.Close()
	if got := <-failed; err == nil || isConnClosed(err) {
		err = got
	}
	return err
}

// sendRecords streams the log to a slave, with heartbeats in between, until sending fails or the goroutine that reads
// the slave's acks sends its error to ackErr.
//
// Only fsynced records are sent, so that the slave never has one that the master could lose in a crash. If no client
// causes an fsync within syncWithin, sendRecords starts one itself.
func (m *Master) sendRecords(st *storage.Store, sl *connectedSlave, records *replica.Stream, ackErr chan error) error {
	heartbeatTimer := time.NewTimer(0) // the slave reports that it follows only after the first frame
	defer heartbeatTimer.Stop()
	waitTimer := time.NewTimer(0)
	defer waitTimer.Stop()

	var buf []byte
	var untilSync syncCountdown
	for {
		// Fill a frame with the next fsynced records. There may be none.
		var head recordsHead
		var count int
		var err error
		buf = beginRecords(buf[:0])
		buf, count, head.end, err = records.Append(buf, targetFrameBytes)
		if err != nil {
			return err
		}

		// Send the records, if there are any, and decide what to wait for.
		newRecords := records.More()
		var wait time.Duration
		if count > 0 {
			head.count = uint32(count)
			if err := sl.sendBatch(st, records, head, buf); err != nil {
				return err
			}

			// Records make a heartbeat unnecessary, unless heartbeats also measure this slave's clock.
			if !sl.sendsTimes.Load() {
				heartbeatTimer.Reset(heartbeatEvery)
			}
			untilSync.stop()

			frameFull := len(buf) >= targetFrameBytes
			if cap(buf) > maxReusedBytes {
				buf = nil // do not keep the memory of a large body
			}
			if frameFull {
				continue
			}

			// The frame was not full. Ignore new records for a moment, so that they share a frame.
			newRecords = nil
			wait = m.batchDelay()
		} else {
			// If records are written but not fsynced, wait briefly for a client's fsync, and then fsync here.
			wait = untilSync.remaining(st)
			if wait == 0 {
				untilSync.stop()
				if err := st.SyncWritten(head.end.LSN); err != nil {
					return err
				}
				continue
			}
		}

		var waitElapsed <-chan time.Time
		if wait != noTimeout {
			waitTimer.Reset(wait)
			waitElapsed = waitTimer.C
		}
		select {
		case <-newRecords:
		case <-waitElapsed:
		case <-heartbeatTimer.C:
			if err := sl.sendHeartbeat(st, records); err != nil {
				return err
			}
			heartbeatTimer.Reset(heartbeatEvery)
		case <-records.Lost(): // the slave is too far behind
			return errLogNotRetained
		case err := <-ackErr:
			ackErr <- err // the caller receives from ackErr too
			return err
		}
	}
}

// noTimeout stands for a wait without a time limit.
const noTimeout = time.Duration(-1)

// syncCountdown limits how long written records wait for a client's fsync. The zero value is stopped.
type syncCountdown struct{ deadline time.Time }

func (c *syncCountdown) stop() { c.deadline = time.Time{} }

// remaining returns how much longer the unsynced records of st may wait, or 0 if their fsync is due. It starts the
// countdown when it first sees such records. If there are none, it returns noTimeout.
func (c *syncCountdown) remaining(st *storage.Store) time.Duration {
	switch {
	case !st.Unsynced():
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
func (sl *connectedSlave) sendBatch(st *storage.Store, records *replica.Stream, head recordsHead, frame []byte) error {
	head.synced = st.SyncedLSN()
	head.behind = uint64(records.Behind())
	if err := sl.conn.sendWithoutDeadline(head.endRecords(frame)); err != nil {
		return err
	}
	sl.recordSent(head.end.LSN, head.synced, records.Place())
	return nil
}

// sendHeartbeat tells the slave the master's position and time.
func (sl *connectedSlave) sendHeartbeat(st *storage.Store, records *replica.Stream) error {
	h := heartbeat{synced: st.SyncedLSN(), behind: uint64(records.Behind()), time: uint64(heartbeatTime(st))}
	return sl.conn.sendWithoutDeadline(h.append(nil))
}

// readAcks reads the slave's acks, and passes its progress to log retention and to waiting commits. It returns when the
// connection fails or falls silent, or when the log is no longer retained for the slave.
func (m *Master) readAcks(st *storage.Store, sl *connectedSlave, records *replica.Stream) error {
	for {
		a, err := sl.readAck(st)
		if err != nil {
			return err
		}

		sl.measureClock(&a, time.UnixMilli(heartbeatTime(st)))
		advanced := sl.recordAck(&a.ack)

		// Retain lets the log be trimmed up to the ack, and notes that the slave was seen. The latter matters even for
		// an idle slave if it cannot read the newest record format.
		holdsBackFormat := sl.maxFormat < queue.NewestFormat
		if advanced || holdsBackFormat {
			st.Retention().Retain(sl.name, a.durable)
			m.mu.Lock()
			m.notifyChangeLocked()
			m.mu.Unlock()
		}
		m.reportReplicated(st)

		select {
		case <-records.Lost():
			return errLogNotRetained
		default:
		}
	}
}

// readAck reads the slave's next frame, which must acknowledge only records that st has fsynced.
func (sl *connectedSlave) readAck(st *storage.Store) (a timedAck, err error) {
	kind, payload, err := sl.conn.nextWithin(idleTimeout)
	if err != nil {
		return a, err
	}
	if kind != kindAck {
		return a, fmt.Errorf("%w: kind %d from a slave", ErrFrame, kind)
	}
	if err := a.parse(payload); err != nil {
		return a, err
	}

	ackedLSN := max(a.applied, a.durable)
	if syncedLSN := st.SyncedLSN(); ackedLSN > syncedLSN {
		return a, fmt.Errorf("%w: an ack of record %d, but the last available record is %d", ErrFrame, ackedLSN, syncedLSN)
	}
	return a, nil
}

// sendSnapshot writes a snapshot of the store to a temporary file and sends it. The slave then installs it and
// reconnects. Only one snapshot is made at a time, under m.snapshotMu.
func (m *Master) sendSnapshot(st *storage.Store, sl *connectedSlave, log *slog.Logger) error {
	sl.withLock(func() { sl.state = StateCopying })
	var lastLogged time.Time
	begin := time.Now()

	// Until the file is ready, heartbeats keep the slave from timing out.
	stopHeartbeats, heartbeatErr := startHeartbeats(st, sl.conn)
	defer stopHeartbeats()

	// progress updates the slave's status. Its error aborts the current step once a heartbeat has failed.
	progress := func(step string, done, total int64) error {
		sl.withLock(func() { sl.copied, sl.copySize = done, total })
		now := time.Now()
		if now.Sub(lastLogged) > progressLogInterval {
			lastLogged = now
			log.Info("preparing a snapshot for the slave", "step", step, "bytes", done, "of", total)
		}
		return heartbeatErr()
	}

	// Poll for the lock, so that the wait ends if the slave disconnects.
	for !m.snapshotMu.TryLock() {
		if err := progress("waiting for another slave's snapshot", 0, 0); err != nil {
			return err
		}
		time.Sleep(100 * time.Millisecond)
	}
	defer m.snapshotMu.Unlock()

	path, err := st.WriteCopy(sl.name, func(done, total int64) error { return progress("writing", done, total) })
	stopHeartbeats()
	if isConnClosed(err) || errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	if err != nil {
		return &Refused{Code: CodeCopy, Text: "the master cannot create a snapshot: " + err.Error()}
	}
	defer os.Remove(path)

	size, err := m.sendFile(st, sl, path, func(done, total int64) error { return progress("sending", done, total) })
	if err != nil {
		return err
	}
	log.Info("snapshot sent to the slave", "bytes", size, "seconds", time.Since(begin).Seconds())
	drainBeforeClose(sl.conn) // closing with unread input could lose the snapshot's end
	return nil
}

// startHeartbeats sends heartbeats in the background, so that the slave does not time out while its snapshot is
// prepared. stop ends them and waits for that, and may be called more than once. failure returns the error of a failed
// send, or nil.
func startHeartbeats(st *storage.Store, c *connection) (stop func(), failure func() error) {
	errCtx, fail := context.WithCancelCause(context.Background()) // only passes the error between goroutines
	stopped := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		tick := time.Tick(heartbeatEvery)
		for {
			select {
			case <-stopped:
				return
			case now := <-tick:
				h := heartbeat{synced: st.SyncedLSN(), time: uint64(now.UnixMilli())}
				if err := c.send(h.append(nil)); err != nil {
					fail(err)
					return
				}
			}
		}
	})

	stop = sync.OnceFunc(func() {
		close(stopped)
		wg.Wait()
	})
	failure = func() error { return context.Cause(errCtx) }
	return stop, failure
}

const (
	progressLogInterval = 5 * time.Second
	snapshotPiece       = 256 << 10
)

// sendFile sends the snapshot at path in pieces, and pauses after each so as not to slow down clients. The pauses
// depend on the time spent reading, not on the time spent waiting for the network.
func (m *Master) sendFile(st *storage.Store, sl *connectedSlave, path string, progress func(done, total int64) error) (size int64, err error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()

	fi, err := f.Stat()
	if err != nil {
		return 0, err
	}
	size = fi.Size()
	header := snapshotBegin{history: st.History(), size: uint64(size)}
	if err := sl.conn.send(header.append(nil)); err != nil {
		return 0, err
	}

	var sum uint32
	pacer := st.NewPacer()
	buf := make([]byte, 0, frameHeaderLen+snapshotPiece)
	for sent := int64(0); sent < size; {
		readStart := time.Now()
		n := min(snapshotPiece, size-sent)
		buf = beginFrame(buf[:0], kindSnapshotData)
		buf = buf[:frameHeaderLen+n]
		payload := buf[frameHeaderLen:]
		if _, err := io.ReadFull(f, payload); err != nil {
			return 0, err
		}
		sum = crc32.Update(sum, castagnoli, payload)
		endFrame(buf)
		readTime := time.Since(readStart)

		if err := sl.conn.send(buf); err != nil {
			return 0, err
		}
		sent += n
		if err := progress(sent, size); err != nil {
			return 0, err
		}
		pacer.Rest(2 * readTime) // the kernel needs about as long again to send it
	}

	trailer := snapshotEnd{size: uint64(size), sum: sum}
	return size, sl.conn.send(trailer.append(nil))
}
