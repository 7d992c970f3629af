package storage_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"qserver/e2e/support/testmode"
	"qserver/e2e/support/testshape"
	"qserver/storage"
	"qserver/storage/settings"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// set changes settings of a queue or pattern: "max_items=2", and "lease=" to unset one.
func set(t *testing.T, s *storage.Store, scope string, texts ...string) {
	t.Helper()
	err := s.ChangeSettings(settings.ParseScope(scope), func(v *settings.Values) error {
		for _, text := range texts {
			name, value, _ := strings.Cut(text, "=")
			if err := v.Parse(name, value); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatalf("set %s %v: %v", scope, texts, err)
	}
}

// pause replaces the pause of a queue or pattern; the zero Pause resumes it.
func pause(t *testing.T, s *storage.Store, scope string, p settings.Pause) {
	t.Helper()
	err := s.ChangeSettings(settings.ParseScope(scope), func(v *settings.Values) error {
		v.Has |= settings.HasPause
		v.Pause = p
		return nil
	})
	if err != nil {
		t.Fatalf("pause %s: %v", scope, err)
	}
}

// taken is a message that a waiting get was given.
type taken struct {
	by, body string
	after    time.Duration
}

// waitOn has a new session wait for a message of q, and tells what it got and when.
func waitOn(s *storage.Store, by, q string, got chan<- taken) (c *storage.Session) {
	c = s.NewSession()
	begin := time.Now()
	var w *storage.Waiter
	ready := make(chan struct{})
	w = c.Wait([][]byte{[]byte(q)}, make([]storage.ReserveOptions, 1), func() { close(ready) })
	go func() {
		<-ready
		if _, d, ok, _ := w.Take(); ok {
			got <- taken{by, string(d.Body), time.Since(begin)}
		}
	}()
	return c
}

// Whatever opens the gate of a queue serves those who wait: a resume, the end of a pause, a new setting, an ack, a lapse, a closed connection,
// and the clock at a rate.
func TestGateServesWaiters(t *testing.T) {
	tests := []struct {
		name string
		shut func(t *testing.T, s *storage.Store)
		open func(t *testing.T, s *storage.Store, holder *storage.Session)
		want time.Duration
	}{
		{"resume", func(t *testing.T, s *storage.Store) { pause(t, s, "q", settings.Pause{Reserve: true}) },
			func(t *testing.T, s *storage.Store, _ *storage.Session) { pause(t, s, "q", settings.Pause{}) }, 0},
		{"end of a pause", func(t *testing.T, s *storage.Store) {
			pause(t, s, "q", settings.Pause{Reserve: true, Until: time.Now().Add(time.Minute).UnixMilli()})
		}, nil, time.Minute},
		{"resume of a pattern", func(t *testing.T, s *storage.Store) { pause(t, s, "*", settings.Pause{Reserve: true}) },
			func(t *testing.T, s *storage.Store, _ *storage.Session) { pause(t, s, "*", settings.Pause{}) }, 0},
		{"ack", func(t *testing.T, s *storage.Store) { set(t, s, "q", "max_reserved=1") },
			func(t *testing.T, s *storage.Store, holder *storage.Session) { ack(t, holder, "q") }, 0},
		{"closed connection", func(t *testing.T, s *storage.Store) { set(t, s, "q", "max_reserved=1") },
			func(t *testing.T, s *storage.Store, holder *storage.Session) { holder.Close() }, 0},
		{"lapse", func(t *testing.T, s *storage.Store) { set(t, s, "q", "max_reserved=1", "lease=10s") }, nil, 10 * time.Second},
		{"purge", func(t *testing.T, s *storage.Store) { set(t, s, "q", "max_reserved=1") },
			func(t *testing.T, s *storage.Store, _ *storage.Session) {
				if _, err := s.Purge(q); err != nil {
					t.Fatal(err)
				}
				put(t, s.NewSession(), "q", "after")
			}, 0},
		{"new setting", func(t *testing.T, s *storage.Store) { set(t, s, "*", "max_reserved=1") },
			func(t *testing.T, s *storage.Store, _ *storage.Session) { set(t, s, "*", "max_reserved=2") }, 0},
		{"setting removed", func(t *testing.T, s *storage.Store) { set(t, s, "q", "max_reserved=1") },
			func(t *testing.T, s *storage.Store, _ *storage.Session) { set(t, s, "q", "max_reserved=") }, 0},
		{"rate", func(t *testing.T, s *storage.Store) { set(t, s, "q", "rate=0.1") }, nil, 10 * time.Second},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := open(t, t.TempDir(), storage.Options{})
				holder := s.NewSession()
				defer holder.Close()
				put(t, holder, "q", "a")
				tt.shut(t, s)
				_, _, _ = holder.Reserve(q, storage.ReserveOptions{Unasked: true})
				put(t, holder, "q", "b")
				if d, ok, err := holder.Reserve(q, storage.ReserveOptions{}); ok || err != nil {
					t.Fatalf("the gate lets %q out, %v", d.Body, err)
				}
				got := make(chan taken, 1)
				defer waitOn(s, "waiter", "q", got).Close()
				synctest.Wait()
				if len(got) > 0 {
					t.Fatalf("the gate lets %+v out", <-got)
				}
				if tt.open != nil {
					tt.open(t, s, holder)
				}
				if g := <-got; g.after < tt.want || g.after > tt.want+20*time.Millisecond {
					t.Errorf("served after %v, want %v", g.after, tt.want)
				}
			})
		})
	}
}

// While a queue is paused nothing is delivered, not even to those who waited before; what is held can be acked and given back. A resume serves
// the waiting sessions in the order in which they came.
func TestWaitingOverAPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		c1 := s.NewSession()
		defer c1.Close()
		got := make(chan taken, 3)
		defer waitOn(s, "C2", "q", got).Close()
		pause(t, s, "q", settings.Pause{Reserve: true})
		put(t, c1, "q", "A")
		defer waitOn(s, "C3", "q", got).Close()
		put(t, c1, "q", "B")
		put(t, c1, "other", "held")
		pause(t, s, "other", settings.Pause{Enqueue: true, Reserve: true})
		time.Sleep(time.Minute)
		if len(got) > 0 {
			t.Fatalf("delivered while paused: %+v", <-got)
		}
		pause(t, s, "other", settings.Pause{})
		for range 2 {
			if body, _ := get(t, c1, "other"); body != "held" {
				t.Fatalf("get from other: got %q, want held", body)
			}
			pause(t, s, "other", settings.Pause{Enqueue: true, Reserve: true})
			if err := c1.Release([]byte("other"), storage.Pick{}, 0); err != nil {
				t.Errorf("release while paused: %v", err)
			}
			pause(t, s, "other", settings.Pause{})
		}
		get(t, c1, "other")
		pause(t, s, "other", settings.Pause{Enqueue: true, Reserve: true})
		ack(t, c1, "other")
		pause(t, s, "q", settings.Pause{})
		served := map[string]string{}
		for range 2 {
			g := <-got
			served[g.by] = g.body
			if g.after > time.Minute+100*time.Millisecond {
				t.Errorf("%s was served after %v", g.by, g.after)
			}
		}
		if served["C2"] != "A" || served["C3"] != "B" {
			t.Errorf("served: %v", served)
		}
	})
}

// A session waits for a queue that nobody has made yet while all queues are paused. It is served when the pause is over.
func TestPauseOfQueuesToCome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		pause(t, s, "*", settings.Pause{Reserve: true, Until: time.Now().Add(time.Minute).UnixMilli()})
		got := make(chan taken, 1)
		defer waitOn(s, "waiter", "new", got).Close()
		c := s.NewSession()
		defer c.Close()
		put(t, c, "new", "job")
		if g := <-got; g.body != "job" || g.after != time.Minute {
			t.Errorf("waiting get: got %+v, want job after a minute", g)
		}
	})
}

// With a rate a queue delivers as many messages as it says, one after the other, also when nobody comes for a while.
func TestRate(t *testing.T) {
	for _, rate := range []int{1, 30, 1000, testmode.Size(20000, 2000)} {
		t.Run(fmt.Sprint(rate), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := open(t, t.TempDir(), storage.Options{Sync: storage.SyncNever})
				set(t, s, "q", fmt.Sprintf("rate=%d", rate))
				const seconds = 3
				putMany(t, s, "q", (seconds+2)*rate+10, 1)
				time.Sleep(testmode.Size(time.Hour, time.Minute)) // saves up nothing
				c := s.NewSession()
				defer c.Close()
				begin, n := time.Now(), 0
				for time.Since(begin) < seconds*time.Second {
					got := make(chan struct{})
					w := c.Wait([][]byte{q}, make([]storage.ReserveOptions, 1), func() { close(got) })
					<-got
					if _, _, ok, err := w.Take(); !ok || err != nil {
						t.Fatalf("Take: got %v, %v, want a message", ok, err)
					}
					ack(t, c, "q")
					n++
				}
				if least, most := seconds*rate, seconds*rate+max(1, rate/50)+1; n < least || n > most {
					t.Errorf("%d deliveries in %d s at %d a second", n, seconds, rate)
				}
			})
		})
	}
}

// A place that an ack frees is seen by the next get of the same connection, though nothing has been committed between.
func TestMaxReservedInAPipeline(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	set(t, s, "q", "max_reserved=1")
	put(t, c, "q", "a")
	put(t, c, "q", "b")
	put(t, c, "q", "c")
	for _, want := range []string{"a", "b"} {
		if got, _ := get(t, c, "q"); got != want {
			t.Fatalf("got %q, want %q", got, want)
		}
		if got, ok := get(t, c, "q"); ok {
			t.Fatalf("got %q while %q is in work", got, want)
		}
		if err := c.Ack(q, storage.Pick{}); err != nil {
			t.Fatal(err)
		}
	}
	if d, ok, err := c.Reserve(q, storage.ReserveOptions{Remove: true}); !ok || string(d.Body) != "c" || err != nil {
		t.Fatalf("Reserve with Remove: got %q, %v, %v, want c", d.Body, ok, err)
	}
	put(t, c, "q", "d")
	if got, _ := get(t, c, "q"); got != "d" {
		t.Fatalf("got %q, want d", got)
	}
}

// Waiting gets are served from a backlog that only the tree has, when the gate opens.
func TestGateServesFromTheTree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, dir, storage.Options{Window: 16})
		putMany(t, s, "q", 100, 1)
		pause(t, s, "q", settings.Pause{Reserve: true, Until: time.Now().Add(time.Minute).UnixMilli()})
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		s = open(t, dir, storage.Options{Window: 16})
		got := make(chan taken, 100)
		for i := range 100 {
			defer waitOn(s, fmt.Sprint(i), "q", got).Close()
		}
		for range 100 {
			if g := <-got; g.after > 61*time.Second {
				t.Errorf("waiting get: got %+v, want a message within 61s", g)
			}
		}
	})
}

func TestFullQueue(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	set(t, s, "q", "max_items=2")
	set(t, s, "b*", "max_bytes=10")
	try := func(name, body, dedup string, want error) {
		t.Helper()
		if _, err := c.Enqueue([]byte(name), testshape.Apply(storage.PutRequest{Body: []byte(body), Dedup: []byte(dedup)})); !errors.Is(err, want) {
			t.Fatalf("%s: %v, want %v", body, err, want)
		}
	}
	try("q", "a", "key", nil)
	try("q", "b", "", nil)
	try("q", "c", "", storage.ErrPausedOrFull)
	try("q", "a again", "key", nil) // it is there: the client that asks again must see success
	try("bytes", "12345", "", nil)
	try("bytes", "123456", "", storage.ErrPausedOrFull)
	try("bytes", "12345", "", nil)
	try("big", "12345678901", "", storage.ErrPausedOrFull)
	if _, ok := s.Queue([]byte("big")); ok {
		t.Error("a refused message has made its queue")
	}
	if got, _ := get(t, c, "q"); got != "a" {
		t.Fatalf("get from q: got %q, want a", got)
	}
	try("q", "c", "", storage.ErrPausedOrFull) // a is in work, and may come back
	if err := c.Ack(q, storage.Pick{}); err != nil {
		t.Fatal(err)
	}
	try("q", "c", "", nil)
	get(t, c, "bytes")
	held, _, err := c.Reserve([]byte("bytes"), storage.ReserveOptions{})
	if err != nil {
		t.Fatal(err)
	}
	if err := c.ReplaceBody([]byte("bytes"), held.Receipt, []byte("1"), 0, time.Time{}); err != nil {
		t.Fatal(err)
	}
	try("bytes", "12345", "", storage.ErrPausedOrFull)
	try("bytes", "1234", "", nil)
	if _, err := s.Purge([]byte("bytes")); err != nil {
		t.Fatal(err)
	}
	try("bytes", "1234567890", "", nil)
}

func TestPausedForEnqueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		c := s.NewSession()
		defer c.Close()
		put(t, c, "mail.a", "before")
		pause(t, s, "mail.*", settings.Pause{Enqueue: true, Reason: "deploy", By: "ann", Until: time.Now().Add(time.Minute).UnixMilli()})
		for _, name := range []string{"mail.a", "mail.new"} {
			if _, err := c.Enqueue([]byte(name), testshape.Apply(storage.PutRequest{Body: []byte("x")})); !errors.Is(err, storage.ErrNotStored) {
				t.Errorf("enqueue to the paused %s: got %v, want ErrNotStored", name, err)
			}
		}
		if st, _ := s.Queue([]byte("mail.a")); !st.Pause.Enqueue || st.Pause.Reason != "deploy" || st.Pause.By != "ann" {
			t.Errorf("pause of mail.a: got %+v, want enqueues paused by ann for deploy", st.Pause)
		}
		if got, _ := get(t, c, "mail.a"); got != "before" {
			t.Errorf("get from mail.a: got %q, want %q", got, "before")
		}
		time.Sleep(time.Minute)
		put(t, c, "mail.a", "after")
		if st, _ := s.Queue([]byte("mail.a")); st.Pause != (settings.Pause{}) {
			t.Errorf("pause of mail.a: got %+v, want none", st.Pause)
		}
	})
}

// What a client leaves out is filled in by the queue's settings; what it asks for is done.
func TestDefaultsOfAQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{IgnoreTTL: true})
		c := s.NewSession()
		defer c.Close()
		set(t, s, "q", "delay=10s", "ttl=1m", "priority=5", "lease=30s", "dedup_window=1s", "wait=7s")
		all := storage.UnsetDelay | storage.UnsetPriority | storage.UnsetExpire
		enqueue := func(body string, p storage.PutRequest) {
			t.Helper()
			p.Body = []byte(body)
			putReq(t, c, "q", p)
		}
		enqueue("asked", storage.PutRequest{Priority: 6, Expire: time.Now().Add(-time.Second)}) // -ttl=off: its own expiry does not count
		enqueue("plain", storage.PutRequest{Priority: storage.DefaultPriority, Unset: all})
		if got, _ := get(t, c, "q"); got != "asked" {
			t.Errorf("get before the delay: got %q, want %q", got, "asked")
		}
		enqueue("leased", storage.PutRequest{Priority: 7, Lease: 20 * time.Second})
		time.Sleep(10*time.Second + time.Millisecond)
		for _, tt := range []struct {
			body  string
			o     storage.ReserveOptions
			lease time.Duration
		}{
			{"plain", storage.ReserveOptions{Unasked: true}, 30 * time.Second},
			{"leased", storage.ReserveOptions{Unasked: true}, 20 * time.Second},
		} {
			d, ok, err := c.Reserve(q, tt.o)
			if !ok || err != nil || string(d.Body) != tt.body || d.Lease != tt.lease {
				t.Errorf("%q with a lease of %v, %v %v; want %q with %v", d.Body, d.Lease, ok, err, tt.body, tt.lease)
			}
		}
		time.Sleep(30*time.Second + time.Millisecond) // both leases are over
		d, ok, err := c.Reserve(q, storage.ReserveOptions{})
		if !ok || err != nil || string(d.Body) != "plain" || d.Lease != 0 {
			t.Errorf("%q with a lease of %v, %v %v; want plain with none", d.Body, d.Lease, ok, err)
		}
		if got := s.DefaultWait(q, time.Second); got != 7*time.Second {
			t.Errorf("a get waits %v", got)
		}
		if got := s.DefaultWait([]byte("other"), time.Second); got != time.Second {
			t.Errorf("a get of another queue waits %v", got)
		}
		for range 2 { // the window of a second is over the second time
			enqueue("once", storage.PutRequest{Priority: 1, Dedup: []byte("key")})
			enqueue("once", storage.PutRequest{Priority: 1, Dedup: []byte("key")})
			time.Sleep(time.Second)
		}
		if st, _ := s.Queue(q); st.TotalItems != 5 {
			t.Errorf("%d messages enqueued, want 5", st.TotalItems)
		}
		c.Close()
		time.Sleep(time.Minute + time.Second) // with -ttl=off the setting counts for all of them
		wantCounts(t, s, "q", 0, 0, 0)
	})
}

// Each setting says where it comes from: the queue's own counts before the longest pattern.
func TestSettingsAndTheirOrigin(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, storage.Options{Wait: 2 * time.Second})
	set(t, s, "mail.*", "max_deliveries=5", "lease=1m")
	set(t, s, "*", "max_deliveries=9", "rate=100", "dead_ttl=24h")
	set(t, s, "mail.eu", "lease=30s")
	set(t, s, "mail.*", "dead_ttl=none")
	if err := s.ChangeSettings(settings.ParseScope("mail.eu"), func(v *settings.Values) error {
		v.Lease = 0
		return errors.New("changed my mind")
	}); err == nil || err.Error() != "changed my mind" {
		t.Errorf("error of the change: %v", err)
	}
	want := map[string]string{"lease": "30s queue", "max_deliveries": "5 pattern mail.*", "rate": "100 pattern *", "dead_ttl": "none pattern mail.*",
		"wait": "2s default", "dedup_window": "2m default", "priority": "1024 default", "backoff": "double:5s..1h default"}
	for range 2 {
		for _, got := range s.Settings(settings.ParseScope("mail.eu")) {
			if w := want[got.Name]; w != "" && w != got.Value+" "+got.From {
				t.Errorf("%s: got %s %s, want %s", got.Name, got.Value, got.From, w)
			}
		}
		for _, got := range s.Settings(settings.ParseScope("mail.*")) {
			if got.Name == "rate" && got.From != "pattern *" || got.Name == "lease" && got.Value != "1m" {
				t.Errorf("pattern: %+v", got)
			}
		}
		if n := len(s.AllSettings()); n != 3 {
			t.Errorf("%d scopes have settings, want 3", n)
		}
		if !slices.ContainsFunc(s.Queues("", 0), func(st storage.QueueStats) bool { return st.Name == "mail.eu" }) {
			t.Error("a queue with settings is not listed")
		}
		if err := s.Close(); err != nil { // and the same after a restart
			t.Fatal(err)
		}
		s = open(t, dir, storage.Options{Wait: 2 * time.Second})
	}
}

func TestSettingsRefused(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	long := strings.Repeat("x", 251)
	for _, of := range []settings.Scope{{}, {Name: "a b"}, {Name: "a\x00"}, {Name: long}, {Name: long, Prefix: true}} {
		if err := s.ChangeSettings(of, func(*settings.Values) error { return nil }); err == nil {
			t.Errorf("%q is accepted", of)
		}
	}
	if err := s.ChangeSettings(settings.Scope{Name: "q"}, func(v *settings.Values) error {
		v.Has, v.Pause = settings.HasPause, settings.Pause{Reserve: true, Reason: long}
		return nil
	}); err == nil {
		t.Error("a reason of any length is accepted")
	}
	if n := len(s.AllSettings()); n != 0 {
		t.Errorf("%d scopes have settings", n)
	}
}

// A slave has the master's settings after any changes, also from a copy and over a restart, and they count once it leads.
func TestSlaveHasTheSettings(t *testing.T) {
	rng := rand.New(rand.NewPCG(testmode.Seed(t), 1))
	dirs := [2]string{t.TempDir(), t.TempDir()}
	master := open(t, dirs[0], storage.Options{})
	master.Retention().Retain("2", 0)
	scopes := []string{"*", "mail.*", "mail.a*", "mail.a", "mail.b", "other"}
	change := func() {
		text := []string{"lease=30s", "lease=", "max_items=1", "max_items=", "backoff=double:1s..1h", "backoff=none", "rate=0.5"}[rng.IntN(7)]
		set(t, master, scopes[rng.IntN(len(scopes))], text)
		pause(t, master, scopes[rng.IntN(len(scopes))], settings.Pause{Enqueue: rng.IntN(2) == 0, Reason: fmt.Sprint(rng.IntN(3))})
	}
	for range 30 {
		change()
	}
	copyTo(t, master, dirs[1])
	slave := openSlave(t, dirs[1], storage.Options{})
	for range 30 {
		for range rng.IntN(5) {
			change()
		}
		ship(t, master, slave, 1+rng.IntN(200))
		if rng.IntN(3) == 0 {
			if err := slave.Close(); err != nil {
				t.Fatal(err)
			}
			slave = openSlave(t, dirs[1], storage.Options{})
		}
		agree(t, master, slave)
		if got, want := slave.AllSettings(), master.AllSettings(); !maps.Equal(got, want) {
			t.Fatalf("slave  %+v\nmaster %+v", got, want)
		}
		for _, scope := range append(scopes, "mail.ab", "new") {
			of := settings.ParseScope(scope)
			if got, want := slave.Settings(of), master.Settings(of); !slices.Equal(got, want) {
				t.Fatalf("%s: slave %v\nmaster %v", scope, got, want)
			}
		}
	}
	pause(t, master, "*", settings.Pause{Enqueue: true})
	ship(t, master, slave, 1000)
	if err := slave.ChangeSettings(settings.ParseScope("*"), func(v *settings.Values) error { *v = settings.Values{}; return nil }); !errors.Is(err, storage.ErrReadOnly) {
		t.Errorf("a change on the slave: %v", err)
	}
	if err := slave.Promote(); err != nil {
		t.Fatal(err)
	}
	if _, err := slave.NewSession().Enqueue([]byte("new"), storage.PutRequest{}); !errors.Is(err, storage.ErrNotStored) {
		t.Errorf("enqueue while paused on the new master: %v", err)
	}
}
