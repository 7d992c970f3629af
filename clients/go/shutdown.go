package qserver

import (
	"context"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// signalEcho is the time within which a repeated signal counts as the first. Programs such as npm pass on a Ctrl-C that
// the terminal has already delivered.
const signalEcho = 500 * time.Millisecond

// secondSignalKey is the context key of a channel that is closed at the second signal.
type secondSignalKey struct{}

// NotifyContext returns a context that ends at SIGTERM or SIGINT, like that of [signal.NotifyContext]. For a [Worker]
// that runs with it, or with a context derived from it, a second signal ends the ShutdownTimeout at once, even if none
// is set. A repeat within 500 ms is ignored. Call stop once the workers have returned, to restore the signals' default.
func NotifyContext(parent context.Context) (ctx context.Context, stop context.CancelFunc) {
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGTERM, os.Interrupt)

	ctx, unwatch := watchSignals(parent, signals)
	return ctx, func() {
		signal.Stop(signals)
		unwatch()
	}
}

// watchSignals is NotifyContext for the signals of a channel.
func watchSignals(parent context.Context, signals <-chan os.Signal) (context.Context, context.CancelFunc) {
	second := make(chan struct{})
	watching, unwatch := context.WithCancel(context.Background())
	ctx, cancel := context.WithCancel(context.WithValue(parent, secondSignalKey{}, second))

	go func() {
		var first time.Time
		for {
			select {
			case <-watching.Done():
				return
			case <-signals:
			}

			if first.IsZero() {
				first = time.Now()
				cancel()
			} else if time.Since(first) > signalEcho {
				close(second)
				return
			}
		}
	}()

	return ctx, func() {
		unwatch()
		cancel()
	}
}

// shutdownDeadline returns a channel that is closed ShutdownTimeout after ctx ends, or at a second signal. It is nil if
// the worker has neither. Call unwatch once the worker's jobs have ended.
func (w Worker) shutdownDeadline(ctx context.Context) (deadline <-chan struct{}, unwatch func()) {
	secondSignal, _ := ctx.Value(secondSignalKey{}).(chan struct{})
	if w.ShutdownTimeout == 0 {
		return secondSignal, func() {}
	}

	passed, pass := context.WithCancel(context.Background())
	context.AfterFunc(ctx, func() {
		select {
		case <-time.After(w.ShutdownTimeout):
		case <-secondSignal:
		case <-passed.Done():
		}
		pass()
	})
	return passed.Done(), pass
}
