package jobcommand

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"time"

	qserver "qserver/clients/go"
)

// The statuses with which a command chooses its job's outcome. They are EX_DATAERR and EX_TEMPFAIL of sysexits.h.
const (
	exitPermanent  = 65
	exitRetryLater = 75
)

// Runner runs one command for each job. It is safe for concurrent use if Stdout is. Newline and Timeout are optional.
type Runner struct {
	Command []string      // the program and its arguments
	Newline bool          // whether to add a line end to a body that lacks one
	Environ []string      // the job's own variables are added to these
	Timeout time.Duration // 0 means none
	Stdout  io.Writer
	Stderr  *Output
	Logger  *slog.Logger // must not block
	Guard   *Guard

	// RetryLater is the delay of a job whose command exits with status 75. If it is 0, that is an ordinary failure.
	RetryLater time.Duration

	// StderrLogger, if set, returns a logger that writes to w. Each line of a command's standard error then reaches
	// Stderr as a record of that logger.
	StderrLogger func(w io.Writer) *slog.Logger
}

// Handle runs the command with the job's body as its standard input, and stops it if ctx ends or the timeout passes.
// When the job fails, Handle also stops the command's children, so that they do not run beside the retry. It can be
// used as a [qserver.Handler].
func (r *Runner) Handle(ctx context.Context, job *qserver.Job) error {
	if stdout, ok := r.Stdout.(*os.File); ok && isDisconnected(stdout) { // every command that prints would fail
		return fmt.Errorf("%w: the reader of its standard output has exited", qserver.ErrCannotWork)
	}
	if err := CheckScript(r.Command); err != nil {
		return fmt.Errorf("%w: %w", qserver.ErrCannotWork, err)
	}

	if r.Timeout > 0 {
		timeoutErr := fmt.Errorf("timeout after %v", r.Timeout)
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, r.Timeout, timeoutErr)
		defer cancel()
	}

	// Linux sends the parent-death signal when the thread that started the command exits, so keep that thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	body := job.Body
	if r.Newline {
		body = withLineEnd(body)
	}

	proc, err := startProcess(r.commandFor(job), body)
	if err != nil {
		return fmt.Errorf("%w: %w", qserver.ErrCannotWork, err)
	}

	// Have the guard process kill the command and its children if the worker dies meanwhile.
	r.Guard.add(proc.group())
	defer r.Guard.remove(proc.group())

	return r.awaitResult(ctx, proc, job)
}

// awaitResult copies a command's standard error, waits for it to exit and returns the job's error. After a failure, it
// also stops the command's children.
func (r *Runner) awaitResult(ctx context.Context, proc *process, job *qserver.Job) error {
	if r.StderrLogger != nil {
		proc.recorder = new(recorder)
		proc.recorder.log = r.StderrLogger(&proc.recorder.records).With("queue", job.Queue, "id", job.ID)
	}

	go proc.copyStderr(ctx, r.Stderr)
	commandErr := proc.wait(ctx)
	outputEnded := proc.awaitOutput()
	if proc.stderrLost.Load() {
		r.Logger.Warn("standard error was blocked, so some of the command's output may be missing",
			"queue", job.Queue, "id", job.ID)
	}

	if commandErr != nil {
		proc.terminate()
		return r.jobError(commandErr, proc.stderrTail.summary())
	}

	if !outputEnded {
		r.Logger.Warn("the command succeeded, but its standard error is still open;"+
			" the job does not wait for background processes", "queue", job.Queue, "id", job.ID)
	}
	return nil
}

// commandFor prepares the command for a job, with the job's details in its environment.
func (r *Runner) commandFor(job *qserver.Job) *exec.Cmd {
	cmd := exec.Command(r.Command[0], r.Command[1:]...)
	cmd.Stdout = r.Stdout

	var batchResult []byte
	if job.BatchResult != nil {
		batchResult, _ = json.Marshal(job.BatchResult) // numbers and strings cannot fail
	}

	jobVariables := []string{
		"QSERVER_JOB_QUEUE=" + job.Queue,
		fmt.Sprint("QSERVER_JOB_ID=", job.ID),
		fmt.Sprint("QSERVER_JOB_ATTEMPT=", job.Attempt),
		fmt.Sprint("QSERVER_JOB_FLAGS=", job.Flags),
		"QSERVER_JOB_TRACE=" + escapeNUL(job.Trace),
		"QSERVER_JOB_GROUP=" + escapeNUL(job.Group),
		"QSERVER_JOB_KEY=" + escapeNUL(job.Key),
		"QSERVER_JOB_BATCH=" + escapeNUL(job.Batch),
		"QSERVER_JOB_BATCH_RESULT=" + string(batchResult),
	}
	cmd.Env = slices.Concat(r.Environ, jobVariables)
	return cmd
}

// escapeNUL escapes NUL, the one byte that an environment variable cannot hold. A job with it would otherwise stop
// every worker.
func escapeNUL(value string) string { return strings.ReplaceAll(value, "\x00", "%00") }

// jobError combines the way in which a command ended with what it printed last.
func (r *Runner) jobError(failure error, stderr string) error {
	exitErr, ok := errors.AsType[*exec.ExitError](failure)
	if ok && exitErr.ExitCode() == exitRetryLater && r.RetryLater > 0 {
		return qserver.RetryLater(r.RetryLater)
	}
	if ok && exitErr.ExitCode() == exitPermanent {
		failure = fmt.Errorf("%w: %w", qserver.ErrPermanent, failure)
	}

	if stderr == "" {
		return failure
	}
	return fmt.Errorf("%w: %s", failure, stderr)
}
