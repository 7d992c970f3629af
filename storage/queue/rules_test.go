package queue_test

import (
	"fmt"
	"strings"
	"testing"

	"qserver/e2e/support/testmode"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

func items(n int64) settings.Values {
	return settings.Values{Has: settings.HasMaxItems, MaxItems: n}
}

// Of the patterns that a name begins with, the longest one counts.
func TestLongestPatternCounts(t *testing.T) {
	rng := testmode.Rand(t)
	name := func() string {
		b := make([]byte, rng.IntN(6))
		for i := range b {
			b[i] = "abc"[rng.IntN(3)]
		}
		return string(b)
	}
	b := newBench(t)
	set := make(map[string]int64)
	for n := int64(1); n < 2000; n++ {
		of := settings.Scope{Name: name(), Prefix: true}
		if rng.IntN(2) == 0 {
			delete(set, of.Name)
			b.apply(b.ix.ProposeSettings(of, settings.Values{}))
		} else {
			set[of.Name] = n
			b.apply(b.ix.ProposeSettings(of, items(n)))
		}
		queue, want, longest := name(), int64(0), -1
		for beginning, n := range set {
			if strings.HasPrefix(queue, beginning) && len(beginning) > longest {
				want, longest = n, len(beginning)
			}
		}
		got := int64(0)
		if r := b.ix.RulesFor([]byte(queue)); r != nil {
			got = r.MaxItems
		}
		if got != want {
			t.Fatalf("%q has max_items=%d, want %d of %v", queue, got, want, set)
		}
	}
}

// Restoring a pattern does not rebuild the rules of the others, which would make a start take quadratic time.
func TestManyPatterns(t *testing.T) {
	b, n := newBench(t), 0
	restore := func() {
		b.ix.RestoreSettings(settings.Scope{Name: fmt.Sprintf("tenant%d.", n), Prefix: true}, items(1))
		n++
	}
	if each := testing.AllocsPerRun(2000, restore); each > 20 {
		t.Errorf("each of %d patterns takes %v allocations, want at most 20", n, each)
	}
	b.ix.RestoreQueue(queue.QueueRow{Num: 1, Name: "tenant2000.mail"}, 0)
	if r := b.ix.RulesOf(b.ix.Lookup([]byte("tenant2000.mail"))); r == nil || r.MaxItems != 1 {
		t.Errorf("got rules %+v, want those of the last pattern", r)
	}
}

// A message that can't be read gives up its place among those in work, and who waits gets the next one.
func TestSetApartServesWaiters(t *testing.T) {
	b := newBench(t)
	b.put("q", "damaged", 0)
	b.put("q", "good", 0)
	b.apply(b.ix.ProposeSettings(settings.Scope{Name: "q"}, settings.Values{Has: settings.HasMaxReserved, MaxReserved: 1}))
	var h, other queue.Holder
	r := b.take("q", &h, queue.ReserveOpts{})
	w := &queue.Waiter{Holder: &other}
	b.ix.Wait(w, []*queue.Queue{b.ix.Lookup([]byte("q"))}, make([]queue.ReserveOpts, 1))
	b.ix.Quarantine(r)
	b.ix.OpenGates()
	if got, _ := w.Result(); got == nil || string(got.Msg.Body) != "good" {
		t.Errorf("the waiter got %v", got)
	}
}

// A queue that has lost its settings a moment ago is there for whoever looks at it: it is forgotten as late as any other.
func TestForgetsLateAfterSettings(t *testing.T) {
	ix := queue.NewIndex()
	const minute = 60_000
	ix.Tick(100*minute, 0)
	_, create, _ := ix.ProposeCreate([]byte("q"))
	ix.Apply([]queue.Op{create})
	change := func(v settings.Values) {
		op := ix.ProposeSettings(settings.Scope{Name: "q"}, v)
		ix.Apply([]queue.Op{op})
	}
	change(settings.Values{Has: settings.HasPause, Pause: settings.Pause{Reserve: true}})
	for _, tt := range []struct {
		now  int64 // minutes
		lose bool  // its settings
		want int   // queues that are forgotten
	}{{200, false, 0}, {200, true, 0}, {209, false, 0}, {210, false, 1}} {
		ix.Tick(tt.now*minute, 0)
		if tt.lose {
			change(settings.Values{})
		}
		if got := len(ix.ProposeForget((tt.now-10)*minute, 100)); got != tt.want {
			t.Errorf("minute %d: %d are forgotten, want %d", tt.now, got, tt.want)
		}
	}
}

func TestControlQueuesIgnorePatternsForJobs(t *testing.T) {
	b := newBench(t)
	b.apply(b.ix.ProposeSettings(settings.ParseScope("*"), settings.Values{Has: settings.HasPause, Pause: settings.Pause{Reserve: true}}))
	b.apply(b.ix.ProposeSettings(settings.ParseScope("celery*"), items(1)))
	b.apply(b.ix.ProposeSettings(settings.ParseScope("celery.pidbox.r*"), items(2)))
	b.apply(b.ix.ProposeSettings(settings.ParseScope("celery.pidbox.reply.1"), items(3)))
	type outcome struct {
		maxItems int64
		paused   bool
		scopes   int
	}
	for name, want := range map[string]outcome{
		"celery":                  {1, true, 3},
		"celery.pidbox.reports":   {2, true, 4},
		"celery.pidbox":           {0, false, 1},
		"celery.pidbox.worker.12": {0, false, 1},
		"celery.pidbox.revoked":   {2, false, 2},
		"celery.pidbox.reply.1":   {3, false, 2},
	} {
		got := outcome{scopes: len(b.ix.Scopes(settings.Scope{Name: name}))}
		if r := b.ix.RulesFor([]byte(name)); r != nil {
			got.maxItems, got.paused = r.MaxItems, r.Pause(0).Reserve
		}
		if got != want {
			t.Errorf("%s: got %+v, want %+v", name, got, want)
		}
	}
}
