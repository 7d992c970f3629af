package storage

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage/tree"
)

func smallJob(int) PutRequest { return PutRequest{Body: []byte("job")} }

// fillMemoryTo enqueues until messages use the given share of their limit.
func (b *backlog) fillMemoryTo(percent int64) {
	for !b.admission.memoryReachesPercent(percent) {
		b.put(10, smallJob)
	}
}

func TestPacingStops(t *testing.T) {
	const segmentBytes = 1 << 20
	for name, cause := range map[string]func(b *backlog, cancel func()){
		"before the throttle": func(b *backlog, _ func()) { b.fillMemoryTo(74) },
		"before large bodies wait": func(b *backlog, _ func()) {
			b.put(3, func(int) PutRequest { return PutRequest{Body: make([]byte, segmentBytes)} })
			b.admission.memoryUsed.Store(0)
		},
		"if memory fills fast": func(b *backlog, _ func()) {
			b.checkpointer.treeMu.workTime = time.Hour // the throttle would begin much sooner
			b.fillMemoryTo(66)
		},
		"on a low disk":        func(b *backlog, _ func()) { b.admission.diskLow.Store(true) },
		"on a full disk":       func(b *backlog, _ func()) { b.admission.diskFull.Store(true) },
		"for postponed timers": func(b *backlog, _ func()) { b.timekeeper.planNextRun(true) },
		"at Close":             func(_ *backlog, cancel func()) { cancel() },
	} {
		t.Run(name, func(t *testing.T) {
			b := newBacklog(t, Options{Memory: 1 << 20, SegmentBytes: segmentBytes})
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			unlock := b.checkpointer.lockTreePaced(ctx)
			defer unlock()

			b.fillMemoryTo(64) // a checkpoint is due
			b.admission.diskLow.Store(false)
			before := b.checkpointer.treeMu.pacer.MayPause()
			cause(b, cancel)
			if after := b.checkpointer.treeMu.pacer.MayPause(); !before || after {
				t.Errorf("it may pause before: %v, and after: %v", before, after)
			}
		})
	}
}

func TestNoRequestWaitsForARest(t *testing.T) {
	for name, request := range map[string]func(*Store) error{
		"treeMu":            func(s *Store) error { return s.Checkpoint(t.Context()) },
		"the tree's writer": func(s *Store) error { return s.saveRole("") },
	} {
		t.Run(name, func(t *testing.T) {
			b := newBacklog(t, Options{})
			b.admission.diskLow.Store(false)
			var requests sync.WaitGroup
			defer requests.Wait()
			unlock := b.checkpointer.lockTreePaced(t.Context())
			defer unlock()

			b.must(b.checkpointer.file.UpdatePaced(func(*tree.Tx) error {
				pacer := b.checkpointer.treeMu.pacer
				if !pacer.MayPause() {
					return errors.New("the checkpoint is not paced")
				}

				requests.Go(func() {
					if err := request(b.Store); err != nil {
						t.Error(err)
					}
				})
				for began := time.Now(); pacer.MayPause(); runtime.Gosched() {
					if time.Since(began) > time.Minute {
						return errors.New("the checkpoint still pauses while a request waits")
					}
				}
				return nil
			}))
		})
	}
}

// observedContext calls observe whenever it is asked for its error.
type observedContext struct {
	context.Context
	observe func()
}

func (c observedContext) Err() error {
	c.observe()
	return c.Context.Err()
}

// Under synctest, work takes no time, so only a paced commit asks whether it may pause.
func TestBackgroundCheckpointIsPaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBacklog(t, Options{Memory: 1 << 20})
		b.fillMemoryTo(64)

		asked := false
		b.checkpointer.checkpointUntilSpaceIsFree(observedContext{t.Context(), func() {
			if b.checkpointer.treeMu.TryLock() {
				b.checkpointer.treeMu.Unlock()
			} else {
				asked = true
			}
		}})
		if !asked {
			t.Error("the commit did not ask whether it may pause")
		}
	})
}

func TestPacingMeasuresTheWorkOfABatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBacklog(t, Options{})
		b.admission.diskLow.Store(false)
		lock := &b.checkpointer.treeMu

		unlock := b.checkpointer.lockTreePaced(t.Context())
		time.Sleep(40 * time.Millisecond)
		lock.pacer.Rest()
		unlock()
		if lock.workTime != 40*time.Millisecond || lock.pacer.MayPause() {
			t.Errorf("got %v, want 40ms; the next holder of the lock may pause: %v", lock.workTime, lock.pacer.MayPause())
		}
	})
}
