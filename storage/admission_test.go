package storage

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
)

// TestAwaitMemory: an enqueue waits while memory is used up, asks for a checkpoint, and ends with what has become of it.
func TestAwaitMemory(t *testing.T) {
	refusal := errors.New("refused")
	for _, tt := range []struct {
		name string
		end  func(a *admission, refused *error)
		want error
	}{
		{"memory is freed", func(a *admission, _ *error) { a.memoryUsed.Store(1); a.wake() }, nil},
		{"nothing can be freed", func(a *admission, _ *error) { a.setMemoryExhausted(true) }, ErrNoMemory},
		{"the store takes nothing any more", func(a *admission, refused *error) { *refused = refusal; a.wake() }, refusal},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := newAdmission(t.Name(), &Options{Memory: 100, Log: slog.New(slog.DiscardHandler)})
				a.memoryUsed.Store(100)
				var refused error
				got := make(chan error, 1)
				go func() { got <- a.awaitMemory(func() error { return refused }) }()
				synctest.Wait()
				select {
				case err := <-got:
					t.Fatalf("it did not wait: %v", err)
				case <-a.wakeCheckpointer:
				}
				a.wake() // nothing has changed: it goes on waiting
				synctest.Wait()
				tt.end(a, &refused)
				if err := <-got; err != tt.want {
					t.Errorf("got %v, want %v", err, tt.want)
				}
			})
		})
	}
}
