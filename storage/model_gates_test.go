package storage_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/settings"
)

// A model of who is served when queues have rules: the store must hand the same messages to the same waiting sessions, at the same time,
// whatever opens and shuts the gates.

type gateModel struct {
	s        *storage.Store
	dir      string
	now      time.Time
	set      map[string]settings.Values // by scope: a, b and *
	messages []*gateMessage             // in the order of their ids
	waiters  []*gateWaiter              // in the order in which they came; served ones too
}

type gateMessage struct {
	queue, body string
	holder      *gateWaiter // nil: it is ready
}

type gateWaiter struct {
	queue    string
	lease    time.Duration
	session  *storage.Session
	w        *storage.Waiter
	got      *gateMessage // what the model gives it
	leaseEnd time.Time
	receipt  uint64
	taken    bool // got was compared with what the store gives
}

// rules returns the settings that count for a queue, and whether it is paused.
func (m *gateModel) rules(queue string) (v settings.Values, enqueue, reserve bool) {
	own, all := m.set[queue], m.set["*"]
	for _, p := range []settings.Pause{own.Pause, all.Pause} {
		if p.Until == 0 || p.Until > m.now.UnixMilli() {
			enqueue, reserve = enqueue || p.Enqueue, reserve || p.Reserve
		}
	}
	return own.Over(&all), enqueue, reserve
}

func (m *gateModel) live(queue string) (items, bytes, held int64) {
	for _, x := range m.messages {
		if x.queue == queue {
			items, bytes = items+1, bytes+int64(len(x.body))
			if x.holder != nil {
				held++
			}
		}
	}
	return items, bytes, held
}

// serve gives ready messages to those who wait, as far as the rules let them out.
func (m *gateModel) serve() {
	for _, w := range m.waiters {
		v, _, paused := m.rules(w.queue)
		_, _, held := m.live(w.queue)
		if w.got != nil || paused || v.MaxReserved > 0 && held >= int64(v.MaxReserved) {
			continue
		}
		for _, x := range m.messages {
			if x.queue == w.queue && x.holder == nil {
				w.got, x.holder = x, w
				if w.lease > 0 {
					w.leaseEnd = m.now.Add(w.lease)
				}
				break
			}
		}
	}
}

// advance lets the time pass until now: leases end, and so do pauses.
func (m *gateModel) advance(now time.Time) {
	for {
		next, lapsing := now, (*gateMessage)(nil)
		for _, x := range m.messages {
			if x.holder != nil && x.holder.lease > 0 && !x.holder.leaseEnd.After(next) {
				next, lapsing = x.holder.leaseEnd, x
			}
		}
		for _, v := range m.set {
			if end := time.UnixMilli(v.Pause.Until); v.Pause.Until != 0 && end.After(m.now) && end.Before(next) {
				next, lapsing = end, nil
			}
		}
		m.now = next
		if lapsing != nil {
			lapsing.holder = nil
		}
		m.serve()
		if lapsing == nil && next.Equal(now) {
			return
		}
	}
}

type gateOp struct {
	Verb, Queue string
	N           int
}

func (m *gateModel) step(i int, op gateOp) error {
	c := m.s.NewSession()
	name := []byte(op.Queue)
	switch op.Verb {
	case "put":
		body := fmt.Sprintf("%s-%d", op.Queue, i)
		v, paused, _ := m.rules(op.Queue)
		items, bytes, _ := m.live(op.Queue)
		full := v.MaxItems > 0 && items >= v.MaxItems || v.MaxBytes > 0 && bytes+int64(len(body)) > v.MaxBytes
		_, err := c.Enqueue(name, storage.PutRequest{Body: []byte(body)})
		if paused || full {
			if !errors.Is(err, storage.ErrNotStored) {
				return fmt.Errorf("paused %v, full %v: got %v", paused, full, err)
			}
			return c.Commit()
		}
		m.messages = append(m.messages, &gateMessage{queue: op.Queue, body: body})
		return errors.Join(err, c.Commit())
	case "wait":
		w := &gateWaiter{queue: op.Queue, session: c}
		if op.N > 0 {
			w.lease = time.Duration(op.N)*time.Second + time.Duration(i)*time.Millisecond
		}
		w.w = c.Wait([][]byte{name}, []storage.ReserveOptions{{Lease: w.lease}}, func() {})
		m.waiters = append(m.waiters, w)
	case "ack", "close":
		at := slices.IndexFunc(m.messages, func(x *gateMessage) bool { return x.queue == op.Queue && x.holder != nil })
		if at < 0 {
			return nil
		}
		x := m.messages[at]
		if op.Verb == "ack" {
			m.messages = slices.Delete(m.messages, at, at+1)
			return errors.Join(c.Ack(name, storage.Pick{Receipt: x.holder.receipt}), c.Commit())
		}
		x.holder.session.Close()
		if x.holder.lease == 0 {
			x.holder = nil
		}
	case "set", "pause":
		scope := []string{op.Queue, "*"}[op.N%2]
		return m.s.ChangeSettings(settings.ParseScope(scope), func(v *settings.Values) error {
			if op.Verb == "pause" {
				v.Has |= settings.HasPause
				v.Pause = settings.Pause{Reserve: op.N < 4, Enqueue: op.N == 2 || op.N == 4}
				if op.N < 3 {
					v.Pause.Until = time.Now().Add(time.Duration(i+1) * 300 * time.Millisecond).UnixMilli()
				}
				if op.N == 5 {
					v.Has, v.Pause = v.Has&^settings.HasPause, settings.Pause{}
				}
			} else {
				name := []string{"max_reserved", "max_items", "max_bytes"}[i%3]
				if err := v.Parse(name, []string{"", "1", "2", "none", "10", "20"}[op.N]); err != nil {
					return err
				}
			}
			m.set[scope] = *v
			return nil
		})
	case "purge":
		_, err := m.s.Purge(name)
		m.messages = slices.DeleteFunc(m.messages, func(x *gateMessage) bool { return x.queue == op.Queue })
		return err
	case "sleep":
		time.Sleep(time.Duration(op.N*op.N) * 300 * time.Millisecond)
	case "checkpoint":
		return m.s.Checkpoint(context.Background())
	case "restart":
		return m.restart()
	}
	return nil
}

func (m *gateModel) restart() error {
	if m.s != nil {
		if err := m.s.Close(); err != nil {
			return err
		}
	}
	m.waiters = nil
	for _, x := range m.messages {
		if x.holder != nil && x.holder.lease == 0 {
			x.holder = nil
		}
	}
	var err error
	m.s, err = storage.Open(m.dir, modelOptions())
	return err
}

// compare holds what the waiting sessions got against the model.
func (m *gateModel) compare() error {
	for i, w := range m.waiters {
		if w.taken {
			continue
		}
		if done := w.w.Done(); done != (w.got != nil) {
			return fmt.Errorf("waiter %d of %s is served: %v, want %v", i, w.queue, done, w.got)
		}
		if w.got == nil {
			continue
		}
		w.taken = true
		if !slices.Contains(m.messages, w.got) || w.got.holder != w {
			continue // purged or lapsed before it was asked for
		}
		_, d, ok, err := w.w.Take()
		if w.receipt = d.Receipt; !ok || err != nil || string(d.Body) != w.got.body {
			return fmt.Errorf("waiter %d of %s got %q, %v %v, want %q", i, w.queue, d.Body, ok, err, w.got.body)
		}
	}
	if err := countsError(m.s); err != nil {
		return err
	}
	for _, q := range []string{"a", "b"} {
		st, _ := m.s.Queue([]byte(q))
		if items, bytes, held := m.live(q); st.Items != items || st.Bytes != bytes || st.Reserved != held {
			return fmt.Errorf("%s has %d messages, %d bytes, %d in work; want %d, %d, %d", q, st.Items, st.Bytes, st.Reserved, items, bytes, held)
		}
	}
	return nil
}

func runGateModel(dir string, ops []gateOp) (err error) {
	m := &gateModel{dir: dir, now: time.Now(), set: make(map[string]settings.Values)}
	if err := m.restart(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, m.s.Close()) }()
	for i, op := range ops {
		err := m.step(i, op)
		synctest.Wait()
		m.advance(time.Now())
		if err == nil {
			err = m.compare()
		}
		if err != nil {
			return fmt.Errorf("step %d %+v: %w", i, op, err)
		}
	}
	return nil
}

func TestGateModel(t *testing.T) {
	verbs := []string{"put", "put", "put", "wait", "wait", "wait", "ack", "ack", "close", "set", "set", "pause", "pause", "purge", "sleep", "sleep",
		"checkpoint", "restart"}
	one := rapid.Custom(func(t *rapid.T) gateOp {
		return gateOp{rapid.SampledFrom(verbs).Draw(t, "verb"), rapid.SampledFrom([]string{"a", "b"}).Draw(t, "queue"), rapid.IntRange(0, 5).Draw(t, "n")}
	})
	flag.Set("rapid.seed", fmt.Sprint(testmode.Seed(t)))
	flag.Set("rapid.nofailfile", "true") // the seed repeats a failure
	if testmode.Reduced() {
		flag.Set("rapid.checks", "20")
	}
	rapid.Check(t, func(rt *rapid.T) {
		ops := rapid.SliceOfN(one, 50, 150).Draw(rt, "ops")
		dir, err := os.MkdirTemp("", "gates")
		if err != nil {
			rt.Fatal(err)
		}
		defer os.RemoveAll(dir)
		synctest.Test(t, func(*testing.T) { err = runGateModel(dir, ops) })
		if err != nil {
			rt.Fatal(err)
		}
	})
}
