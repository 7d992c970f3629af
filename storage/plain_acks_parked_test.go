package storage_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"qserver/storage"
)

// lag leaves the queue empty and the worker n replies behind, so that its acks park the next jobs.
func (w *plainWorker) lag(n int) {
	w.options.Lease = time.Second
	for _, steps := range []string{strings.Repeat("pg", n) + "g", "pgag"} {
		w.play(steps)
		for w.stats().Reserved > 0 {
			time.Sleep(100 * time.Millisecond)
			w.commit(storage.RunTimers(w.s))
		}
		_, err := w.s.Purge(w.queue)
		w.commit(err)
	}
	clear(w.unfinished)
}

// park reserves a new job, and sends a late ack without committing it.
func (w *plainWorker) park() storage.Delivery {
	w.put(1)
	w.options.Request++
	d, _, err := w.c.Reserve(w.queue, w.options)
	if err = errors.Join(err, w.c.Ack(w.queue, storage.Pick{})); err != nil {
		w.Fatalf("the late ack parked nothing: %v", err)
	}
	return d
}

// A lagging prefetcher sends no plain reply to a parked job that it has failed by receipt, or could not extend.
func TestReceiptKeepsAParkedJob(t *testing.T) {
	fail := func(c *storage.Session, q []byte, p storage.Pick) error { return c.Fail(q, p, storage.Failure{}) }
	touch := func(c *storage.Session, q []byte, p storage.Pick) error { return c.Touch(q, p, time.Second) }
	for name, tt := range map[string]struct {
		send      func(*storage.Session, []byte, storage.Pick) error
		elsewhere bool
	}{
		"a pipelined failure":             {fail, false},
		"a failure on another connection": {fail, true},
		"a touch":                         {touch, false},
		"a touch on another connection":   {touch, true},
	} {
		t.Run(name, func(t *testing.T) {
			runPlainWorkers(t, storage.KeepSkipped, 1, func(w *plainWorker) {
				w.lag(2)
				c := w.c
				if tt.elsewhere {
					c = w.s.NewSession()
					defer c.Close()
				}
				first, second := w.park(), w.park()
				send := func(d storage.Delivery) {
					if err := tt.send(c, w.queue, storage.Pick{Receipt: d.Receipt}); !errors.Is(err, storage.ErrReceiptOver) {
						w.Fatalf("receipt %d of a parked job: got %v, want ErrReceiptOver", d.Receipt, err)
					}
				}
				if strings.Contains(name, "pipelined") { // before its dead letter is applied
					send(second)
				} else {
					send(first)
				}
				w.play("f") // the other parked job
				w.put(1)
				w.finish(w.get(1)[0])
				if n := w.lost(); n > 0 {
					w.Errorf("lost %d jobs", n)
				}
			})
		})
	}
}

// A failure by receipt on another connection leaves its expired placeholder, so each plain reply lands one job early.
func TestPlainFailureKeepsAllParkedJobs(t *testing.T) {
	runPlainWorkers(t, storage.KeepSkipped, 1, func(w *plainWorker) {
		w.lag(2)
		w.park()
		w.play("fp")
		if w.finish(w.get(1)[0]); w.lost() > 0 {
			w.Error("the next ack deleted the failed job")
		}
	})
}

func TestReceiptFindsAParkedJobAfterAPlainFailure(t *testing.T) {
	runPlainWorkers(t, storage.KeepSkipped, 1, func(w *plainWorker) {
		other := w.s.NewSession()
		defer other.Close()
		w.lag(2)
		w.park()
		second := w.park()
		w.put(2)
		third := w.get(1)[0]
		w.play("gf")
		if err := other.Fail(w.queue, storage.Pick{Receipt: second.Receipt}, storage.Failure{}); !errors.Is(err, storage.ErrReceiptOver) {
			w.Fatalf("Fail of a parked job: got %v, want ErrReceiptOver", err)
		}
		w.finish(third)
		w.play("fp")
		if w.finish(w.get(1)[0]); w.lost() > 0 {
			w.Error("the last ack deleted the fourth job, which had failed")
		}
	})
}

func init() { loads = append(loads, load{"parked messages", ofMessages, nil, parkToTheLimit}) }

// parkToTheLimit does so twice, because a disconnect must free the room. The placeholders must keep no bodies.
func parkToTheLimit(c *loadClient) {
	const depth = 1000
	w := &plainWorker{T: c.t, s: c.s, queue: q, unfinished: map[uint64]bool{}}
	var parked []int64
	for _, size := range []int{0, 32 << 10} {
		c.reconnect()
		w.c = c.c
		w.lag(depth)
		for i := int64(0); i < depth && w.stats().Provisional == i; i++ {
			putReq(c.t, c.c, string(q), storage.PutRequest{Body: make([]byte, size)})
			w.play("ga")
		}
		parked = append(parked, w.stats().Provisional)
		_, err := c.s.Purge(q)
		w.commit(err)
	}
	if parked[0] < 100 || parked[0] == depth || parked[1] != parked[0] {
		c.t.Fatalf("parked %v of %d messages", parked, depth)
	}
}
