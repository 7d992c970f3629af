package storage_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// What TestStress does with messages that fail, with dead letters and with settings. None of it may lose a message of "a" and "b".

// failer takes messages whose jobs fail.
func (x *stress) failer(rng *rand.Rand) {
	c := x.s.NewSession()
	defer c.Close()
	for range 20 {
		q := []byte(x.queue(rng))
		d, ok, err := c.Reserve(q, storage.ReserveOptions{})
		if !x.ok(err) {
			return
		}
		if !ok {
			x.rest(100 * time.Microsecond)
			continue
		}
		x.got(string(q), d)
		f := storage.Failure{How: queue.Retry(rng.IntN(4)), Delay: time.Duration(rng.IntN(3)) * time.Millisecond}
		if f.How == queue.RetryBackoff && d.Deliveries > 8 {
			f.How = queue.RetryAfterDelay // the delay, doubled so often, would outlast the test
		}
		if rng.IntN(2) == 0 {
			f.Text = fmt.Appendf(nil, "error %c of job %d", 'a'+rng.IntN(20), d.ID)
		}
		x.holders.Delete(d.ID)
		x.ok(c.Fail(q, storage.Pick{Receipt: d.Receipt}, f), storage.ErrNotFound, storage.ErrReceiptOver)
		if rng.IntN(3) == 0 && !x.ok(c.Commit()) {
			return
		}
	}
}

// redriver brings dead letters back.
func (x *stress) redriver(rng *rand.Rand) {
	x.rest(time.Millisecond)
	q := x.queue(rng)
	switch rng.IntN(8) {
	case 0, 1:
		c := x.s.NewSession()
		defer c.Close()
		_, err := c.Kick([]byte(q), rng.IntN(100))
		x.ok(err, storage.ErrNotFound)
	case 2:
		_, err := storage.ErrorGroups(x.s, []byte(q))
		x.ok(err, storage.ErrNotFound)
	case 3:
		_, err := x.s.Messages(context.Background(), []byte(q), storage.MessageState(rng.IntN(4)), storage.MessageFilter{Text: "b"}, "", 10)
		x.ok(err, storage.ErrNotFound)
	default:
		r := randomRun(rng, q, map[string]string{"a": "b", "b": "a"}[q])
		if r.State == storage.Dead {
			r.Filter.Error = "error c"
		}
		if keepsAll(q) && r.Do != storage.Redrive {
			return
		}
		run, err := x.s.StartAction(context.Background(), r)
		if errors.Is(err, storage.ErrBadAction) {
			return
		}
		for x.ok(err, storage.ErrNotFound) && !run.Ended {
			x.rest(100 * time.Microsecond)
			run, _ = x.s.ActionByID(run.ID)
		}
		if run.Error != "" {
			x.fail("run ended: %s", run.Error)
		}
	}
}

// ruler changes settings, and pauses queues for a moment.
func (x *stress) ruler(rng *rand.Rand) {
	x.retryAtOnce()
	x.rest(time.Millisecond)
	of := settings.ParseScope([]string{"a", "b", "*", "short*", "purged"}[rng.IntN(5)])
	x.ok(x.s.ChangeSettings(of, func(v *settings.Values) error {
		if of == allQueues {
			defer func() { v.Has |= settings.HasBackoff }() // see retryAtOnce
		}
		switch rng.IntN(6) {
		case 0:
			return v.Parse("max_deliveries", []string{"", "1", "3"}[rng.IntN(3)])
		case 1:
			return v.Parse("max_reserved", []string{"", "1", "10"}[rng.IntN(3)])
		case 2:
			return v.Parse("rate", []string{"", "1000", "100000"}[rng.IntN(3)])
		case 3:
			return v.Parse("backoff", []string{"", "fixed:1ms", "double:1ms..4ms"}[rng.IntN(3)])
		case 4:
			v.Has |= settings.HasPause
			v.Pause = settings.Pause{Reserve: true, Enqueue: rng.IntN(2) == 0, Until: time.Now().UnixMilli() + 2}
			return nil
		}
		*v = settings.Values{}
		return nil
	}))
}

var allQueues = settings.ParseScope("*")

// retryAtOnce keeps the default backoff from applying, because that could delay a message for an hour.
func (x *stress) retryAtOnce() {
	x.ok(x.s.ChangeSettings(allQueues, func(v *settings.Values) error { v.Has |= settings.HasBackoff; return nil }))
}

// bringBack resets all settings, and makes the dead letters of "a" and "b" ready again.
func (x *stress) bringBack() {
	for of := range x.s.AllSettings() {
		x.ok(x.s.ChangeSettings(of, func(v *settings.Values) error { *v = settings.Values{}; return nil }))
	}
	x.retryAtOnce()
	c := x.s.NewSession()
	defer c.Close()
	for _, name := range []string{"a", "b"} {
		for st, _ := x.s.Queue([]byte(name)); st.Dead > 0; st, _ = x.s.Queue([]byte(name)) {
			if n, err := c.Kick([]byte(name), math.MaxInt32); !x.ok(err) || int64(n) != st.Dead {
				x.fail("%d of %d dead letters of %s came back", n, st.Dead, name)
				return
			}
		}
	}
}
