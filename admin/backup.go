package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"syscall"
	"time"

	"qserver/access"
	"qserver/admin/api"
	"qserver/admin/kyoto"
	"qserver/admin/routes"
	"qserver/internal/apitypes"
	"qserver/storage"
	"qserver/storage/backupfile"
)

// maxBackups is how many backups may run at once. Each may need a spool of its full size.
const maxBackups = 4

// snapshotter is the part of Store that a backup needs.
type snapshotter interface {
	Snapshot(ctx context.Context, callback func(*storage.Snapshot) error) error
	Stats() storage.Stats
}

// backupHandler returns the handler that streams a backup to the client. action is its name in the audit log.
//
// A complete backup updates the server's time of the last backup. With ?confirm=true, that is left to a second request,
// which the client sends once it has saved the file.
func (s *Server) backupHandler(action string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		backend := s.attached.Load()
		if backend == nil {
			refuse(w, r, http.StatusServiceUnavailable, apitypes.CodeRecovering, s.recoveryProgress())
			return
		}

		confirm := cmp.Or(r.URL.Query().Get("confirm"), "false")
		clientConfirms, err := strconv.ParseBool(confirm)
		if err != nil {
			writeError(w, r, http.StatusBadRequest, "confirm: expected true or false")
			return
		}

		running := s.runningBackups.Add(1)
		defer s.runningBackups.Add(-1)
		if running > maxBackups {
			message := fmt.Sprintf("%d other backups are running: try again later", maxBackups)
			refuse(w, r, http.StatusServiceUnavailable, apitypes.CodeUnavailable, message)
			return
		}

		complete := s.respondWithBackup(w, r, backend.Store, backend.audit, action)
		if complete && !clientConfirms {
			s.recordBackup()
		}
	})
}

// respondWithBackup sends a backup or an error, and reports whether the client got all messages. If the store is
// corrupt, even a successful backup may have only those that could be salvaged.
func (s *Server) respondWithBackup(
	w http.ResponseWriter, r *http.Request, store snapshotter, audit *api.Audit, action string,
) (complete bool) {
	source := &salvageWatcher{snapshotter: store}
	sent, err := s.sendAuditedBackup(w, r, source, audit, action)
	if _, revoked := errors.AsType[routes.Revoked](err); revoked && sent == 0 {
		writeError(w, r, http.StatusForbidden, err.Error())
		return false
	}
	if err != nil && sent == 0 {
		refuse(w, r, http.StatusInternalServerError, apitypes.CodeFailed, "backup failed: "+err.Error())
		return false
	}
	if err != nil {
		abortResponse(w) // the status has been sent, so only a broken connection can show the failure
		return false
	}

	return !source.salvaged
}

// sendAuditedBackup calls sendBackup, and adds the result to the audit log under the name action.
func (s *Server) sendAuditedBackup(
	w http.ResponseWriter, r *http.Request, store snapshotter, audit *api.Audit, action string,
) (int64, error) {
	auditEntry := apitypes.Change{
		Who:    access.UserOf(r.Context()).Name,
		From:   r.RemoteAddr,
		Via:    r.UserAgent(),
		Do:     action,
		Result: "ok",
	}
	s.log.Info("backup started", "who", auditEntry.Who, "from", auditEntry.From)

	sent, err := s.sendBackup(r.Context(), w, store, store.Stats().Path)
	auditEntry.Text = fmt.Sprintf("%d bytes", sent)
	if err != nil {
		auditEntry.Result = err.Error()
	}
	if errors.Is(err, syscall.EIO) {
		s.log.Error("backup failed: check the disk", "err", err)
	}
	audit.Add(auditEntry)
	return sent, err
}

// salvageWatcher notes whether a snapshot omits corrupt messages.
type salvageWatcher struct {
	snapshotter
	salvaged bool
}

// Snapshot takes a snapshot of the wrapped store and passes it to the callback. It records in w.salvaged whether
// corrupt messages had to be left out, so that such a backup is not counted as complete.
func (w *salvageWatcher) Snapshot(ctx context.Context, callback func(*storage.Snapshot) error) error {
	return w.snapshotter.Snapshot(ctx, func(snapshot *storage.Snapshot) error {
		err := callback(snapshot)
		w.salvaged = snapshot.Salvaged // known only now, because it is the callback that verifies the snapshot
		return err
	})
}

// abortResponse ends a response so that every client reports an error.
func abortResponse(w http.ResponseWriter) {
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		panic(http.ErrAbortHandler) // makes net/http abort the response
	}
	conn.Close()
}

// sendBackup streams a backup as the response body, and returns the number of bytes sent. The backup passes through a
// spool, a temporary file in dataDir, so that a slow client does not keep the snapshot open.
func (s *Server) sendBackup(
	ctx context.Context, w http.ResponseWriter, store snapshotter, dataDir string,
) (sent int64, err error) {
	buffer, err := newSpool(dataDir)
	if err != nil {
		return 0, err
	}
	defer buffer.file.Close()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	spoolDone := s.startSpooling(ctx, buffer, store)

	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("X-Accel-Buffering", "no") // keeps nginx from writing messages to its own disk

	const chunkSize = 256 << 10
	out := flushingWriter{w: streamingWriter{w}}
	sent, err = io.CopyBuffer(revocableWriter{out, ctx}, buffer, make([]byte, chunkSize))

	// Stop the spooling in case the copy ended early, and wait for it. If it failed, the copy has returned its error.
	// The status may be sent already, so the client learns the reason from a trailer at the end of the body.
	// Its checksum continues from the last frame, so it would look corrupt to a client that lacks some of the spool.
	cancel()
	errorTrailer := <-spoolDone
	if revoked := routes.Revocation(ctx); revoked != nil && err != nil {
		return sent, revoked
	}
	if errorTrailer != nil && buffer.drained() {
		_, _ = out.Write(errorTrailer) // the client may be gone
	}
	return sent, err
}

// startSpooling writes a backup to buffer in the background, and closes the returned channel when done. If the backup
// fails after its header, the channel first delivers a frame that tells the client why. That frame bypasses the spool,
// which may itself be what has failed.
func (s *Server) startSpooling(ctx context.Context, buffer *spool, store snapshotter) <-chan []byte {
	failureFrame := make(chan []byte, 1)
	go func() {
		file, err := s.writeBackup(ctx, buffer, store)

		buffer.finish(err)
		if err != nil && file != nil {
			failureFrame <- file.Failure(err)
		}
		close(failureFrame)
	}()
	return failureFrame
}

// writeBackup takes a snapshot of store, verifies it and writes it to w in the backup format. The snapshot has to wait
// for a checkpoint, so progress frames show the client that the server is still working.
//
// It returns the file's writer even with an error, so that the caller can encode that error for the client. file is nil
// only if the header was not written.
func (s *Server) writeBackup(ctx context.Context, w io.Writer, store snapshotter) (file *backupfile.Writer, err error) {
	stream := s.newBackupStream(w)

	// The reporting goroutine owns stream until stopReports returns, so it needs no lock.
	startLSN := store.Stats().LSN
	stopReports := reportCheckpoint(store, func(stats storage.Stats) error {
		return stream.writeCheckpointProgress(startLSN, stats)
	})

	err = store.Snapshot(ctx, func(snapshot *storage.Snapshot) error {
		if err := stopReports(); err != nil {
			return err
		}
		return stream.writeSnapshot(snapshot)
	})
	_ = stopReports() // already stopped, unless the snapshot failed

	if errors.Is(err, storage.ErrCorrupt) {
		err = fmt.Errorf("%w; stop the server and run qserver check", err)
	}
	return stream.file, err
}

// backupStream writes a backup whose header is delayed until the first progress frame, or else the snapshot.
type backupStream struct {
	out    io.Writer
	header backupfile.Header
	file   *backupfile.Writer // nil until the header is written

	master  kyoto.Master // as of the start of the backup
	isSlave bool
}

// newBackupStream prepares a backup of this server, and writes nothing yet.
func (s *Server) newBackupStream(out io.Writer) *backupStream {
	created := time.Now().UTC().Truncate(time.Second)
	stream := &backupStream{
		out:    out,
		header: backupfile.Header{Created: created, Version: s.Version},
	}

	if s.Master != nil {
		stream.master, stream.isSlave = s.Master()
	}
	return stream
}

// writeCheckpointProgress reports how many records the checkpoint has yet to write.
func (b *backupStream) writeCheckpointProgress(startLSN uint64, stats storage.Stats) error {
	if err := b.ensureHeader(startLSN); err != nil {
		return err
	}

	recordsLeft := stats.LSN - min(stats.TreeLSN, stats.LSN)
	return b.file.Checkpointing(recordsLeft)
}

// writeSnapshot verifies and writes the snapshot, which finishes the backup.
func (b *backupStream) writeSnapshot(snapshot *storage.Snapshot) error {
	if err := b.ensureHeader(snapshot.LSN); err != nil {
		return err
	}
	if err := verifyWithProgress(snapshot, b.file); err != nil {
		return err
	}
	return writeTree(b.file, snapshot, b.header.LSN)
}

// ensureHeader writes the header with this LSN, unless one has been written.
func (b *backupStream) ensureHeader(lsn uint64) (err error) {
	if b.file != nil {
		return nil
	}

	b.header.LSN = lsn
	if b.isSlave {
		b.header.Slave = slaveLag(b.master, lsn)
	}
	b.file, err = backupfile.NewWriter(b.out, b.header)
	return err
}

// verifyWithProgress verifies a snapshot, and writes a progress frame to file at most once a second.
func verifyWithProgress(snapshot *storage.Snapshot, file *backupfile.Writer) error {
	lastReport := time.Now()
	return snapshot.Verify(func(done, total int64) error {
		if time.Since(lastReport) < time.Second {
			return nil
		}

		lastReport = time.Now()
		return file.Progress(done, total)
	})
}

// writeTree writes the snapshot to file, and finishes the backup. headerLSN is the LSN already sent in the file's
// header.
func writeTree(file *backupfile.Writer, snapshot *storage.Snapshot, headerLSN uint64) error {
	// The header may have been sent before the snapshot was taken, in order to report progress. If the snapshot has
	// newer records than the header says, state its real LSN here.
	tree := backupfile.Tree{Bytes: snapshot.Size, Salvaged: snapshot.Salvaged}
	if snapshot.LSN != headerLSN {
		tree.LSN = snapshot.LSN
	}

	if err := file.BeginTree(tree); err != nil {
		return err
	}
	if _, err := snapshot.WriteTo(file); err != nil {
		return err
	}
	return file.Finish()
}

// checkpointStall is how long a checkpoint may go without finishing a batch before a backup stops reporting, so that
// its client gives up.
const checkpointStall = 10 * time.Minute

// reportCheckpoint starts a goroutine that passes the store's statistics to report every second, while a backup waits
// for its checkpoint. The goroutine ends when report fails or stop is called. stop waits for it and returns report's
// error, and may be called more than once.
func reportCheckpoint(store snapshotter, report func(storage.Stats) error) (stop func() error) {
	stopped := make(chan struct{})
	result := make(chan error, 1)
	go func() {
		result <- pollCheckpoint(store, report, stopped)
	}()

	return sync.OnceValue(func() error {
		close(stopped)
		return <-result
	})
}

// pollCheckpoint calls report every second, until it fails or stopped is closed.
func pollCheckpoint(store snapshotter, report func(storage.Stats) error, stopped <-chan struct{}) error {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()

	var checkpoints int64
	lastProgress := time.Now()
	for {
		select {
		case <-stopped:
			return nil
		case <-tick.C:
		}

		// Stay silent while the checkpoint is stalled, so that the client gives up.
		stats := store.Stats()
		if stats.Checkpoints != checkpoints {
			checkpoints = stats.Checkpoints
			lastProgress = time.Now()
		}
		if time.Since(lastProgress) > checkpointStall {
			continue
		}

		if err := report(stats); err != nil {
			return err
		}
	}
}

// slaveLag describes how far a snapshot at lsn is behind the master. The master's state was read before the snapshot
// was taken, so the slave may have caught up since.
func slaveLag(master kyoto.Master, lsn uint64) *backupfile.Slave {
	address := net.JoinHostPort(master.Host, strconv.Itoa(master.Port))
	lag := &backupfile.Slave{Master: address, Connected: master.Connected}

	isBehind := master.LSN > lsn
	if isBehind {
		lag.RecordsBehind = master.LSN - lsn
	}
	if isBehind || !master.Connected {
		lag.BehindMS = master.Delay.Milliseconds()
	}
	return lag
}

// flushingWriter is a writer that flushes the response after each write.
type flushingWriter struct{ w http.ResponseWriter }

func (f flushingWriter) Write(data []byte) (int, error) {
	written, err := f.w.Write(data)
	if err != nil {
		return written, err
	}

	err = http.NewResponseController(f.w).Flush()
	return written, err
}
