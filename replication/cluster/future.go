package cluster

import (
	"context"
	"errors"
	"reflect"

	"github.com/hashicorp/raft"
)

// awaitFuture waits until f completes or ctx ends. Raft never completes a future that is still queued when it shuts
// down, so a goroutine that called f.Error would leak. The exported field ShutdownCh ends that call, but raft's future
// types are unexported and it leaves the field nil.
func awaitFuture(ctx context.Context, f raft.Future) error {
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
