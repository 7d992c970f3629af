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

// Interruptible returns a context that SIGINT, SIGTERM and SIGHUP cancel, so that a command can clean up. A second signal kills the process.
// Signals that are ignored, as under nohup, stay ignored.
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

// Stoppable is Interruptible for a command that has jobs to finish after the signal. Only a second SIGINT kills the process, because
// the other signals often arrive twice: timeout(1), for example, sends SIGTERM to its child and then to its process group.
func Stoppable(ctx context.Context) (_ context.Context, stop func()) {
	ctx, stopInterruptible := Interruptible(ctx)
	repeats := make(chan os.Signal, 1) // never read
	notifyUnlessIgnored(repeats, syscall.SIGTERM, syscall.SIGHUP)
	return ctx, func() {
		signal.Stop(repeats)
		stopInterruptible()
	}
}

func notifyUnlessIgnored(c chan<- os.Signal, signals ...os.Signal) {
	for _, s := range signals {
		if !signal.Ignored(s) {
			signal.Notify(c, s)
		}
	}
}
