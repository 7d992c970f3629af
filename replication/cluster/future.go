package cluster

import (
	"context"
	"errors"
	"reflect"

	"github.com/hashicorp/raft"
)

// awaitFuture waits until the Raft operation f completes or ctx ends.
//
// f.Error takes no context. Calling it in a goroutine could leak that goroutine, because Raft never completes a future
// that is still queued when it shuts down.
func awaitFuture(ctx context.Context, f raft.Future) error {
	// f.Error also returns when the channel in the future's field ShutdownCh is closed. Raft leaves that field nil, so
	// supply a channel. This takes reflection, because the future's type is unexported.
	futureStruct := reflect.Indirect(reflect.ValueOf(f))
	shutdownField := futureStruct.FieldByName("ShutdownCh")
	if shutdownField.CanSet() { // a future that failed at once has none
		done := make(chan struct{})
		stop := context.AfterFunc(ctx, func() { close(done) })
		defer stop()
		shutdownField.Set(reflect.ValueOf(done))
	}

	// Raft reports the closed channel as a shutdown, which would be misleading after a timeout.
	err := f.Error()
	if errors.Is(err, raft.ErrRaftShutdown) && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return context.Cause(ctx)
	}
	return err
}
