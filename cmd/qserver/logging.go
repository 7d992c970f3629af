package main

import (
	"errors"
	"fmt"
	"io"
	stdlog "log"
	"log/slog"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/journald"
)

// logFile is the file that -log names. After a log rotation, Reopen switches to the new file. logFile has no lock, so
// a blocked Write delays no other method.
type logFile struct {
	path string
	file atomic.Pointer[os.File]
}

// open opens the file for appending. It must precede the first Write.
func (l *logFile) open() error {
	file, err := openAppend(l.path, 0)
	if err != nil {
		return cli.WithCode(cli.ExitCreate, fmt.Errorf("-log: %w", err))
	}

	l.file.Store(file)
	return nil
}

// openAppend opens a file for appending. It creates a missing one, with access for its owner only.
func openAppend(path string, extraFlags int) (*os.File, error) {
	return os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE|extraFlags, 0o600)
}

// Write appends p to the log file. If Reopen closes that file meanwhile, the rest of p goes to the new one.
func (l *logFile) Write(p []byte) (int, error) {
	file := l.file.Load()
	written, err := file.Write(p)

	reopened := errors.Is(err, os.ErrClosed) && file != l.file.Load()
	if reopened {
		writtenToNew, err := l.Write(p[written:])
		return written + writtenToNew, err
	}
	return written, err
}

// Reopen opens the path again. After an error the old file stays in use.
func (l *logFile) Reopen() error {
	file, err := openAppend(l.path, syscall.O_NONBLOCK) // do not wait for the reader of a named pipe
	if err != nil {
		return err
	}

	previous := l.file.Swap(file)
	return previous.Close()
}

func (l *logFile) isOpen() bool { return l.file.Load() != nil }

func (l *logFile) Close() error { return l.file.Load().Close() }

// serverOutput holds a server's log and standard error. Both are queued, so a stalled destination cannot stall the
// server.
type serverOutput struct {
	log         *slog.Logger
	logQueue    *logQueue // the queue that log writes to; the same as stderrQueue without -log
	stderrQueue *logQueue
	file        *logFile // nil if the log goes to a standard stream

	format  logFormat
	journal bool // standard error is connected to the journal
}

// newServerOutput returns the output that cfg configures. If there is a log file, the caller must open it before
// logging.
func newServerOutput(cfg *config.Config, stdout, stderr io.Writer) *serverOutput {
	format := logFormat(cfg.LogFormat)
	output := &serverOutput{
		format:      format,
		stderrQueue: &logQueue{write: journald.Wrap(stderr, journald.Info).Write, format: format},
		journal:     journald.Connected(stderr),
	}

	switch cfg.Log {
	case "": // standard error
		output.logQueue = output.stderrQueue
	case "-": // standard output
		output.logQueue = &logQueue{write: journald.Wrap(stdout, journald.Info).Write, fallback: output.stderrQueue}
	default:
		output.file = &logFile{path: cfg.Log}
		output.logQueue = &logQueue{write: output.file.Write, fallback: output.stderrQueue}
	}

	output.logQueue.format = format
	output.log = format.logger(output.logQueue, cfg.LogLevel)
	return output
}

// stderrAt returns a writer to standard error. If that goes to systemd's journal, its plain lines get the given
// priority.
func (o *serverOutput) stderrAt(priority journald.Priority) io.Writer {
	if !o.journal {
		return o.stderrQueue
	}
	return journald.Mark(o.stderrQueue, priority)
}

// warnings returns a writer to standard error for warnings that bypass the logger.
func (o *serverOutput) warnings() io.Writer {
	return o.format.plain(o.stderrAt(journald.Warning), slog.LevelWarn)
}

// captureStandardLogger redirects package log, which net/http uses by default, to the warnings.
func (o *serverOutput) captureStandardLogger() {
	stdlog.SetOutput(o.warnings())
	if o.format == jsonFormat {
		stdlog.SetFlags(0) // the record has the time
	}
}

// These limit how long an exiting server waits for each stalled output. The wait is bounded because a supervisor can
// restart only a process that has exited.
const (
	exitFlushWait    = time.Second
	failureFlushWait = 5 * time.Second
)

// close reports failure, the error that stopped the server, unless it is nil. It then flushes the queued lines and
// closes the log file.
func (o *serverOutput) close(failure error) {
	wait := exitFlushWait
	hasFile := o.file != nil && o.file.isOpen()
	if failure != nil {
		wait = failureFlushWait
		if hasFile {
			o.log.Error("ended", "error", failure, "exit", cli.ExitCode(failure))
		}
		o.format.printFailure(o.stderrAt(journald.Error), failure)
	}

	// Without -log, the log goes to standard error, and the two share one queue.
	if o.logQueue != o.stderrQueue {
		o.logQueue.flush(wait)
	}

	if hasFile {
		if err := o.file.Close(); err != nil {
			printError(o.format.plain(o.stderrAt(journald.Error), slog.LevelError), err)
		}
	}

	o.stderrQueue.flush(wait) // last, to include any error from closing the file
}
