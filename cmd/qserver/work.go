package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	qserver "qserver/clients/go"
	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/jobcommand"
	"qserver/cmd/qserver/journald"
	"qserver/internal/value"
)

func workCommand() cli.Command {
	return cli.Command{
		Name:  "work",
		Usage: "QUEUE [flags] -- COMMAND…",
		Short: "run a command per job",
		Help: `Runs COMMAND once for each job, without a shell, and passes its output through. The job's body is
its standard input. Its environment has QSERVER_JOB_QUEUE, QSERVER_JOB_ID, QSERVER_JOB_ATTEMPT,
QSERVER_JOB_FLAGS, QSERVER_JOB_TRACE, QSERVER_JOB_GROUP, QSERVER_JOB_KEY, QSERVER_JOB_BATCH and,
as JSON for the callback of a batch, QSERVER_JOB_BATCH_RESULT.
Separate several queues with commas, the most urgent first.

  qserver work mail -- ./send-mail
  qserver work mail,newsletter -concurrency 4 -timeout 5m -- ./send-mail --live
  qserver work mail -newline -- sh -ec 'while read -r to; do ./mail-to "$to"; done'

Exit status 0 acknowledges the job, and 65 makes it a dead letter. After any other status, a signal
or a timeout, the job is retried with backoff. The end of standard error becomes the job's error.

SIGTERM or Ctrl-C lets the running jobs finish. A second Ctrl-C kills them. If a job is canceled or
loses its lease, its command is stopped as after a timeout.
`,
		Run: work,
	}
}

// workOptions is the command line of qserver work.
type workOptions struct {
	queues      []string
	command     []string
	url         string
	newline     bool
	newlineSet  bool // -newline was given, with either value
	logFormat   logFormat
	concurrency int
	lease       time.Duration // 0 selects the Worker's default
	timeout     time.Duration
	retryLater  time.Duration // 0 leaves exit status 75 a failure
}

// maxConcurrency stays well below Go's limit of 10,000 threads, because each running command occupies one.
const maxConcurrency = 4096

// parseWorkOptions parses the arguments of qserver work, such as "mail -concurrency 4 -- ./send-mail --live".
// Everything after "--" is the command to run for each job.
func parseWorkOptions(args, environ []string) (workOptions, error) {
	const month = 30 * 24 * time.Hour
	options := workOptions{logFormat: textFormat}

	if text := cli.Getenv(environ, logFormatVariable); text != "" {
		if err := options.logFormat.set(text); err != nil {
			return options, cli.UsageError("work: %s=%s: %w", logFormatVariable, text, err)
		}
	}

	flags := cli.NewFlags("work")
	flags.StringVar(&options.url, "url", "URL", cli.Getenv(environ, "QSERVER_URL"),
		"the server's memcached port, such as qserver://q1,q2,q3 for a cluster (default QSERVER_URL, or "+
			"127.0.0.1:11211)")
	flags.BoolVar(&options.newline, "newline",
		`add a line end to a body that lacks one, as those of put -lines do; a shell script that would skip it, `+
			`as "while read" does, starts only with -newline or -newline=false`)
	flags.Func("log-format", "text|json", "",
		"json also logs each line of the command's standard error as a record (default QSERVER_LOG_FORMAT, or "+
			"text)", options.logFormat.set)
	flags.Func("concurrency", "NUMBER", "1",
		"how many commands run at once", value.Count(&options.concurrency, 1, maxConcurrency))
	flags.Func("lease", "DURATION", "",
		"how soon a dead worker's jobs return; extended while a command runs (default 30s)",
		value.Duration(&options.lease, time.Second, month))
	flags.Func("timeout", "DURATION", "",
		"after this long, send SIGTERM to the command and its children, and SIGKILL 5 seconds later",
		value.Duration(&options.timeout, 0, month))
	flags.Func("retry-later", "DURATION", "",
		"make exit status 75 delay the job for this long, without using an attempt",
		value.Duration(&options.retryLater, time.Millisecond, month))

	if separator := slices.Index(args, "--"); separator >= 0 {
		options.command = args[separator+1:]
		args = args[:separator]
	}

	// Explain two likely mistakes before the flag parser rejects them with a general error.
	if hasFlag(args, "admin", "server") {
		return options, cli.UsageError("work: a worker uses the memcached port, not the HTTP port: " +
			"select the server with -url or QSERVER_URL")
	}
	if len(options.command) == 0 && !hasFlag(args, "help", "h") {
		return options, cli.UsageError("work: put the command after --, as in: qserver work mail -- ./send-mail")
	}

	operands, err := cli.Parse(flags, args, "QUEUE")
	if err != nil {
		return options, err
	}

	options.newlineSet = flags.Given("newline")

	options.queues, err = parseQueueList(operands[0])
	return options, err
}

// parseQueueList splits a list such as "mail,newsletter". It rejects patterns.
func parseQueueList(list string) (queues []string, err error) {
	for queue := range strings.SplitSeq(list, ",") {
		if strings.HasSuffix(queue, "*") {
			return queues, cli.UsageError("work: %q is a pattern: name each queue, as in mail,newsletter", queue)
		}
		queues = append(queues, strings.TrimSpace(queue))
	}
	return queues, nil
}

// work implements qserver work, which runs a command for each job until it is stopped.
func work(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	options, err := parseWorkOptions(args, environ)
	if err != nil {
		return formattedError{error: err, format: requestedLogFormat(args, environ, "")}
	}

	ctx, stop := cli.Stoppable(ctx)
	defer stop()

	// Log through a queue, so that a blocked standard error delays neither a job's result nor the exit.
	log := &logQueue{write: journald.Wrap(stderr, journald.Error).Write, format: options.logFormat}
	logger := options.logFormat.logger(log, nil)

	if err := runWorker(ctx, options, environ, stdout, stderr, logger); err != nil {
		options.logFormat.printFailure(log, err)
		log.flush(failureFlushWait)
		return printedError{err}
	}

	log.flush(exitFlushWait)
	return nil
}

// runWorker runs options.command for each job, until ctx ends or the worker fails.
func runWorker(
	ctx context.Context, options workOptions, environ []string, stdout, stderr io.Writer, logger *slog.Logger,
) error {
	client, err := qserver.NewClient(options.url)
	if err != nil {
		return cli.UsageError("work: %w", err)
	}
	defer client.Close()

	if err := checkJobCommand(options.command); err != nil {
		return err
	}

	if !options.newlineSet && jobcommand.SkipsUnendedLine(options.command) {
		return cli.UsageError(`work: the script skips a body without a line end, because "read" fails on it, ` +
			"so its job would be acknowledged without running: " +
			"pass -newline to add the line end, or -newline=false to leave bodies as they are")
	}

	// The guard is a second process, which kills the running commands if this one dies.
	guard, err := jobcommand.StartGuard(stderr, logFormatVariable+"="+string(options.logFormat))
	if err != nil {
		return fmt.Errorf("work: cannot start the guard process: %w", err)
	}
	defer guard.Close()

	if os.Getpid() == 1 {
		logger.Warn("the worker is process 1, and does not reap the orphans of its commands; " +
			"run it under an init, as with docker run --init")
	}

	runner := jobcommand.Runner{
		Command: options.command,
		Newline: options.newline,
		Environ: options.commandEnviron(environ),
		Timeout: options.timeout,
		Stdout:  stdout,
		Stderr:  jobcommand.NewOutput(stderr, ctx.Done()),
		Logger:  logger,
		Guard:   guard,

		RetryLater: options.retryLater,
	}
	if options.logFormat == jsonFormat {
		runner.StderrLogger = func(w io.Writer) *slog.Logger { return jsonFormat.logger(w, nil) }
	}

	worker := qserver.Worker{
		Client:      client,
		Queues:      options.queues,
		Handler:     runner.Handle,
		Concurrency: options.concurrency,
		Lease:       options.lease,
		Logger:      logger,
	}

	if err := runWhileGuarded(ctx, worker, guard); err != nil {
		return explainWorkerError(err)
	}
	return nil
}

// checkJobCommand refuses a command that cannot start, which would otherwise fail every job.
func checkJobCommand(command []string) error {
	program := command[0]
	programErr := jobcommand.Check(program)
	scriptErr := jobcommand.CheckScript(command)
	if err := cmp.Or(programErr, scriptErr); err != nil {
		return cli.WithCode(cli.ExitNoInput, fmt.Errorf("work: cannot start %q: %w", program, err))
	}
	return nil
}

// commandEnviron adds -url to environ, so that a command that uses a client package enqueues on the same server.
func (o workOptions) commandEnviron(environ []string) []string {
	if o.url == "" {
		return environ
	}
	return append(slices.Clone(environ), "QSERVER_URL="+o.url)
}

// explainWorkerError gives the error that ended a worker its exit code and, for a failed login, a hint.
func explainWorkerError(err error) error {
	if errors.Is(err, qserver.ErrAuth) {
		err = fmt.Errorf("%w; the login and CA go into the URL, "+
			"as in QSERVER_URL=qserver://USER:PASSWORD@HOST?ca=FILE", err)
	}
	return cli.WithCode(workExitCode(err), fmt.Errorf("work: %w", err))
}

// runWhileGuarded runs the worker until it fails, ctx ends or the guard exits. In each case, the running jobs finish
// first.
func runWhileGuarded(ctx context.Context, worker qserver.Worker, guard *jobcommand.Guard) error {
	ctx, stopWorker := context.WithCancel(ctx)
	defer stopWorker()

	result := make(chan error, 1)
	go func() { result <- worker.Run(ctx) }()

	var guardErr error
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
	case <-guard.Exited():
		guardErr = errors.New("the guard process has exited, so commands could outlive this worker; restart the worker")
		stopWorker()
	}

	worker.Logger.Info("worker stopping once its running jobs have finished; Ctrl-C now would kill them")
	workerErr := <-result
	return errors.Join(workerErr, guardErr)
}

// workExitCode returns the exit code for the error that ended a worker.
func workExitCode(err error) int {
	switch {
	case errors.Is(err, qserver.ErrCannotWork):
		return cli.ExitNoInput
	case errors.Is(err, qserver.ErrInvalid):
		return cli.ExitUsage
	case errors.Is(err, qserver.ErrRefused):
		return cli.ExitNotDone
	}
	return cli.ExitSoftware
}
