package plainack_test

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage/plainack"
)

// job is a delivery, with the test's own account of its get.
type job struct {
	get     *get
	lapsed  bool
	decided bool
}

func (j *job) Reserved() bool { return !j.lapsed && !j.decided }
func (j *job) Repeated() bool { return j.get.jobs > 1 }

type get struct{ jobs, acks, failures int }

type conn struct {
	plainack.Conn[*job]
	last *get
}

// world sends random commands to a guard, and checks each verdict.
type world struct {
	*testing.T
	seed    uint64
	rng     *rand.Rand
	guard   *plainack.Guard[*job]
	conns   []*conn
	jobs    []*job
	now     time.Duration
	request uint64
	strays  int    // acks that no last get has awaited, since the guard last had no tab
	removed []*job // by the current command
}

func (w *world) Now() time.Duration { return w.now }
func (w *world) HasWaiters() bool   { return false }
func (w *world) HasBacklog() bool   { return w.seed%2 == 0 }

func (w *world) Decide(j *job, verdict plainack.Verdict) {
	if j.decided {
		w.Fatalf("seed %d: got the verdict %d after a final one", w.seed, verdict)
	}

	j.decided = verdict != plainack.Hold && verdict != plainack.Adopt
	if verdict == plainack.Remove {
		w.removed = append(w.removed, j)
	}
}

// checkInvariant verifies that the jobs that one command has removed have had an ack each: from their own gets, or else
// from the stray acks of their tab.
func (w *world) checkInvariant() {
	missing := 0
	counted := map[*get]bool{}
	for _, j := range w.removed {
		if j.get.failures > 0 {
			w.Fatalf("seed %d: removed a job although its get has had a failure", w.seed)
		}
		if !counted[j.get] {
			missing += j.get.jobs - j.get.acks
		}
		counted[j.get] = true
	}

	if missing > w.strays {
		w.Fatalf("seed %d: removed %d jobs that lack %d acks, after %d stray ones", w.seed, len(w.removed), missing, w.strays)
	}

	w.removed = nil
	if !w.guard.HasTab() {
		w.strays = 0
	}
}

func (w *world) open() {
	c := new(conn)
	w.guard.Open(&c.Conn, w.rng.IntN(2) == 0)
	w.conns = append(w.conns, c)
}

func (w *world) get(c *conn, size int) {
	w.request++
	c.Get(w.request)
	w.checkInvariant()

	c.last = new(get)
	for c.last.jobs < size && !c.Withheld() {
		j := &job{get: c.last}
		c.last.jobs++
		w.jobs = append(w.jobs, j)
		c.Deliver(j, 0, 0)
	}
	c.Miss()
}

func (w *world) reply(c *conn, failed bool) {
	switch {
	case c.Owed() > 0 && failed:
		c.last.failures++
	case c.Owed() > 0:
		c.last.acks++
	case !failed:
		w.strays++
	}
	c.Reply(failed)
}

// step sends one command. A tidy client mostly alternates gets and acks, so that it reaches trust and full tabs.
func (w *world) step(tidy bool) {
	c := w.conns[w.rng.IntN(len(w.conns))]
	switch n := w.rng.IntN(100); {
	case tidy && n >= 10 && c.Owed() > 0:
		w.reply(c, false)
	case tidy && n >= 10:
		w.get(c, 1)
	case n == 0:
		w.open()
		w.conns = slices.DeleteFunc(w.conns, func(other *conn) bool { return other == c })
		c.Close(w.rng.IntN(2) == 0)
	case n == 1 && len(w.jobs) > 0:
		w.jobs[w.rng.IntN(len(w.jobs))].lapsed = true
	case n == 2:
		w.reply(c, true)
	case n < 5:
		w.now += time.Duration(w.rng.IntN(1500)) * time.Millisecond
		w.guard.Review()
	case n%2 == 0:
		w.get(c, []int{0, 1, 1, 1, 3}[w.rng.IntN(5)])
	default:
		w.reply(c, false)
	}
	w.checkInvariant()
}

// checkPauseEnds verifies that a client that only polls gets jobs again.
func (w *world) checkPauseEnds() {
	for _, c := range w.conns {
		w.get(c, 0)
	}

	if at, ok := w.guard.Deadline(); ok {
		w.now = max(w.now, at)
		w.guard.Review()
		w.checkInvariant()
	}
	for _, c := range w.conns {
		if c.Withheld() {
			w.Fatalf("seed %d: a get is still withheld after the deadline", w.seed)
		}
	}
}

func TestJobIsRemovedOnlyWithEnoughAcks(t *testing.T) {
	stream := testmode.Seed(t)
	for seed := range uint64(testmode.Size(3000, 400)) {
		w := &world{T: t, seed: seed, rng: rand.New(rand.NewPCG(seed, stream))}
		w.guard = plainack.NewGuard[*job](w, seed%3 == 0)
		for range 1 + w.rng.IntN(4) {
			w.open()
		}

		for range 4 {
			tidy := w.rng.IntN(2) == 0
			for range 100 {
				w.step(tidy)
			}
			w.checkPauseEnds()
		}

		for _, c := range w.conns {
			c.Close(true)
			w.checkInvariant()
		}
		if w.guard.InUse() || slices.ContainsFunc(w.jobs, (*job).Reserved) {
			t.Fatalf("seed %d: a job has no verdict after the last connection has closed", seed)
		}
	}
}
