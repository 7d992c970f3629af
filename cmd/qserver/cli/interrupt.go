package cli

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
)

// ErrInterrupted is the cause of a context that a signal has canceled.
var ErrInterrupted = WithCode(ExitNotDone, errors.New("interrupted"))

// Interruptible returns a context that SIGINT, SIGTERM and SIGHUP cancel, so that a command can clean up. A second
// signal kills the process. Signals that are ignored, as under nohup, stay ignored.
func Interruptible(ctx context.Context) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	signals := make(chan os.Signal, 1)
	notifyUnlessIgnored(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)

	go func() {
		defer signal.Stop(signals)
		select {
		case <-signals:
			cancel(ErrInterrupted)
		case <-ctx.Done():
		}
	}()

	return ctx, func() { cancel(nil) }
}

// Stoppable returns a context that SIGINT, SIGTERM and SIGHUP cancel, for a command that has jobs to finish after the
// first signal.
//
// Only SIGINT then kills the process. The other signals often arrive twice: timeout(1), for example, sends SIGTERM to
// its child and then to its process group. SIGPIPE does not kill it either, because Ctrl-C also ends a program such as
// tee that reads its output.
func Stoppable(ctx context.Context) (_ context.Context, stop func()) {
	ctx, stopInterruptible := Interruptible(ctx)

	discarded := make(chan os.Signal, 1) // unlike signal.Ignore, this is not inherited by child processes
	notifyUnlessIgnored(discarded, syscall.SIGTERM, syscall.SIGHUP)

	// This stays in effect after stop, because main prints the error later.
	notifyUnlessIgnored(make(chan os.Signal, 1), syscall.SIGPIPE)

	return ctx, func() {
		signal.Stop(discarded)
		stopInterruptible()
	}
}

// notifyUnlessIgnored relays the signals to a channel, except those that the process ignores, as under nohup.
func notifyUnlessIgnored(received chan<- os.Signal, signals ...os.Signal) {
	for _, sig := range signals {
		if !signal.Ignored(sig) {
			signal.Notify(received, sig)
		}
	}
}
