package storage_test

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/offline"
	"qserver/storage/queue"
)

var (
	_            = testmode.SeedFlag("damage.seed")
	damageRounds = flag.Int("damage.rounds", 0, "how often a folder is damaged; 0: up to 200, by testmode.Size")
)

// wantChecked runs Check, which must find no problem, these queues, and so many rows in the tree (-1: any number).
func wantChecked(t *testing.T, dir string, items map[string]int64, rows int64) {
	t.Helper()
	rep, err := offline.Check(dir, nil)
	if err != nil {
		t.Fatalf("Check: %v", err)
	}
	for _, p := range rep.Problems {
		t.Errorf("Check: %s at %d: %s", p.File, p.Offset, p.What)
	}
	for _, q := range rep.Queues {
		if want := items[q.Name]; q.Items != want {
			t.Errorf("Check: queue %s has %d messages, want %d", q.Name, q.Items, want)
		}
	}
	if len(rep.Queues) != len(items) {
		t.Errorf("Check: %d queues, want %d", len(rep.Queues), len(items))
	}
	if rows >= 0 && rep.TreeRows != rows {
		t.Errorf("Check: %d rows in the tree, want %d", rep.TreeRows, rows)
	}
}

// sound is a folder to be corrupt, and what is in it.
type sound struct {
	dir    string
	live   map[string]bool // bodies of the messages
	acked  map[string]bool // bodies of those that are no more
	inTree map[string]bool // of the live ones, those that only the tree has
}

// newSound makes a folder with a tree of 2,000 messages and a log of some segments behind it. ended says whether the server
// closed it or was killed.
func newSound(t testing.TB, ended bool) *sound {
	t.Helper()
	f := &sound{dir: t.TempDir(), live: make(map[string]bool), acked: make(map[string]bool), inTree: make(map[string]bool)}
	s, err := storage.OpenPassive(f.dir, storage.Options{SegmentBytes: 64 << 10, MinFreeDisk: 1, Sync: storage.SyncAlways})
	if err != nil {
		t.Fatal(err)
	}
	c := s.NewSession()
	n := 0
	fill := func(count int) {
		t.Helper()
		for range count {
			n++
			q := string(rune('a' + n%3))
			body := bodyOf(q, 7, n, 100+n%200)
			if _, err := c.Enqueue([]byte(q), storage.PutRequest{Body: []byte(body), Priority: 7}); err != nil {
				t.Fatal(err)
			}
			f.live[body] = true
		}
		if err := c.Commit(); err != nil {
			t.Fatal(err)
		}
	}
	acks := func(count int) { // and buries some
		t.Helper()
		for i := range count {
			d, ok, err := c.Reserve([]byte("a"), storage.ReserveOptions{})
			if err != nil || !ok {
				t.Fatalf("Reserve: got %v, %v, want a message", ok, err)
			}
			if i%5 == 0 {
				err = c.Fail([]byte("a"), storage.Pick{Receipt: d.Receipt}, storage.Failure{How: queue.RetryNever})
			} else {
				err = c.Ack([]byte("a"), storage.Pick{Receipt: d.Receipt})
			}
			if err != nil {
				t.Fatal(err)
			}
			delete(f.live, string(d.Body))
			f.acked[string(d.Body)] = true
		}
		if err := c.Commit(); err != nil {
			t.Fatal(err)
		}
	}
	fill(2000)
	acks(50)
	if err := s.Checkpoint(t.Context()); err != nil {
		t.Fatal(err)
	}
	acks(50)
	for body := range f.live {
		f.inTree[body] = true
	}
	for range 4 {
		fill(150)
		acks(20)
	}
	// Damage that leaves no later write intact looks like a torn write, so the log ends with two that are not about messages.
	for _, size := range []int{8 << 10, 0} {
		if err := s.SetRecurringJob(storage.RecurringJob{Name: "last", Queue: "a", Line: "@yearly", Body: make([]byte, size)}); err != nil {
			t.Fatal(err)
		}
	}
	if err := storage.Abandon(s); err != nil {
		t.Fatal(err)
	}
	if ended {
		s, err := storage.OpenPassive(f.dir, storage.Options{SegmentBytes: 64 << 10, MinFreeDisk: 1})
		if err != nil {
			t.Fatal(err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		f.inTree = f.live // the last checkpoint has them all
	}
	return f
}

// copyTo copies the folder.
func (f *sound) copyTo(t testing.TB, dir string) {
	t.Helper()
	if err := os.CopyFS(dir, os.DirFS(f.dir)); err != nil {
		t.Fatal(err)
	}
}

// injury is what was done to which bytes of a folder: only messages that lie there may be missing after a repair.
type injury struct {
	file     string
	from, to int64
	what     string
}

func injure(t *testing.T, rng *rand.Rand, path string) injury {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	x := injury{file: path}
	at := rng.IntN(len(b))
	switch k := rng.IntN(10); {
	case k < 6:
		x.from, x.to, x.what = int64(at), int64(at)+1, "a bit flipped"
		b[at] ^= 1 << rng.IntN(8)
	case k == 6:
		x.from, x.to, x.what = int64(at), int64(len(b)), "cut"
		b = b[:at]
	case k == 7:
		from := at / 4096 * 4096
		to := min(from+4096, len(b))
		x.from, x.to, x.what = int64(from), int64(to), "a block zeroed"
		clear(b[from:to])
	case k == 8 && len(b) > 3*16384:
		from := rng.IntN(len(b)/16384-1) * 16384
		x.from, x.to, x.what = int64(from)+16384, int64(from)+2*16384, "a page copied over the next"
		copy(b[from+16384:from+2*16384], b[from:from+16384])
	default:
		n := min(at+1+rng.IntN(1000), len(b))
		x.from, x.to, x.what = int64(at), int64(n), "overwritten"
		for i := at; i < n; i++ {
			b[i] = byte(rng.Uint32())
		}
	}
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	return x
}

// TestDamage damages one file of a folder in one place: it is refused or cut or does not matter, never served as if
// it were right; Check finds it; after Repair the folder opens, and what lay elsewhere is there.
func TestDamage(t *testing.T) {
	rounds := *damageRounds
	if rounds == 0 {
		rounds = testmode.Size(200, 8)
	}
	for _, ended := range []bool{false, true} {
		for _, part := range []string{"tree", "log"} {
			t.Run(fmt.Sprintf("%s/ended=%v", part, ended), func(t *testing.T) {
				t.Parallel()
				f := newSound(t, ended)
				d := &damaged{t: t, f: f, places: make(map[string]map[string]int64)}
				first := testmode.Seed(t)
				for n := range uint64(rounds / 4) {
					d.seed = first + n
					d.round(part, rand.New(rand.NewPCG(d.seed, 0)))
				}
				t.Logf("%d harmless, %d refused, %d found while serving", d.harmless, d.refused, d.served)
			})
		}
	}
}

// corrupt counts what became of corrupt folders.
type damaged struct {
	t                         *testing.T
	f                         *sound
	seed                      uint64
	dir                       string // the corrupt folder
	x                         injury
	places                    map[string]map[string]int64 // by file and body
	harmless, refused, served int
}

func (d *damaged) fatal(format string, args ...any) {
	d.t.Helper()
	d.t.Fatalf("%s, %s, bytes %d to %d: %s\nseed %d; again: QSERVER_TEST_FULL=1 go test ./storage -run '%s' -damage.seed=%d", filepath.Base(d.x.file), d.x.what,
		d.x.from, d.x.to, fmt.Sprintf(format, args...), d.seed, d.t.Name(), d.seed)
}

func (d *damaged) options() storage.Options {
	return storage.Options{SegmentBytes: 64 << 10, MinFreeDisk: 1}
}

func (d *damaged) round(part string, rng *rand.Rand) {
	d.t.Helper()
	dir := filepath.Join(d.f.dir, "..", fmt.Sprintf("%s-%d", filepath.Base(d.f.dir), d.seed))
	d.dir = dir
	d.f.copyTo(d.t, dir)
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "tree")
	if part == "log" {
		segs := segments(d.t, dir)
		path = segs[rng.IntN(len(segs))]
	}
	d.x = injure(d.t, rng, path)

	trial := dir + "-trial"
	if err := os.CopyFS(trial, os.DirFS(dir)); err != nil {
		d.t.Fatal(err)
	}
	found := d.serve(trial)
	os.RemoveAll(trial)

	rep, err := offline.Check(dir, nil)
	if err != nil {
		d.fatal("Check: %v", err)
	}
	switch {
	case found == nil && len(rep.Problems) == 0:
		d.harmless++
		return
	case found != nil && len(rep.Problems) == 0:
		d.fatal("Check finds nothing, and the server says: %v", found)
	}
	for _, p := range rep.Problems {
		if !strings.HasPrefix(p.File, dir) || p.What == "" || !strings.Contains(p.Repair, dir) {
			d.fatal("Check: a problem without place, words or command: %+v", p)
		}
	}
	d.repair(dir)
}

// serve opens the folder and takes everything. What comes is right; it returns the corruption that was told.
func (d *damaged) serve(dir string) error {
	d.t.Helper()
	s, err := storage.OpenPassive(dir, d.options())
	if errors.Is(err, storage.ErrCorrupt) {
		d.refused++
		if !strings.Contains(err.Error(), dir) {
			d.fatal("refused without the file's name: %v", err)
		}
		return err
	}
	if err != nil {
		d.fatal("Open: %v, want %v", err, storage.ErrCorrupt)
	}
	defer storage.Abandon(s)
	live, err := takeAll(s)
	if errors.Is(err, storage.ErrCorrupt) {
		d.served++
		return err
	}
	if err != nil {
		d.fatal("serving: %v", err)
	}
	seen := make(map[string]bool)
	for _, m := range live {
		if !d.f.live[m.body] || seen[m.body] {
			d.fatal("served: message %d of %s, %.40q, twice %v", m.id, m.queue, m.body, seen[m.body])
		}
		seen[m.body] = true
	}
	if len(seen) != len(d.f.live) {
		d.fatal("served %d messages of %d as if that were all", len(seen), len(d.f.live))
	}
	if err := countsError(s); err != nil {
		d.fatal("%v", err)
	}
	return nil
}

// repair repairs the folder and opens it.
func (d *damaged) repair(dir string) {
	d.t.Helper()
	bodies := d.bodiesAt(d.x)
	rep, err := offline.Repair(dir, false, nil, nil)
	if err != nil {
		d.fatal("Repair: %v", err)
	}
	for _, kept := range rep.Kept {
		if _, err := os.Stat(kept); err != nil {
			d.fatal("Repair: not kept: %v", err)
		}
	}
	after, err := offline.Check(dir, nil)
	if err != nil || len(after.Problems) > 0 {
		d.fatal("Check after Repair: %v %+v (repair: %+v)", err, after.Problems, rep)
	}
	s, err := storage.OpenPassive(dir, d.options())
	if err != nil {
		d.fatal("Open after Repair: %v (repair: %+v)", err, rep)
	}
	defer storage.Abandon(s)
	live, err := takeAll(s)
	if err != nil {
		d.fatal("after Repair: %v", err)
	}
	if err := countsError(s); err != nil {
		d.fatal("after Repair: %v", err)
	}
	if n := s.Stats().Items; n != int64(len(live)) {
		d.fatal("after Repair %d messages are counted and %d can be had (repair: %+v)", n, len(live), rep)
	}
	var checked int64
	for _, q := range after.Queues {
		checked += q.Items
	}
	if len(rep.Missing) == 0 && checked != int64(len(live)) {
		d.fatal("after Repair Check counts %d messages, %d can be had", checked, len(live))
	}
	there := make(map[string]bool)
	back := 0
	for _, m := range live {
		switch {
		case there[m.body]:
			d.fatal("after Repair twice: %.40q", m.body)
		case d.f.acked[m.body]:
			back++
		case !d.f.live[m.body]:
			d.fatal("after Repair: invented or altered: %.40q", m.body)
		}
		there[m.body] = true
	}
	if back > 0 && len(rep.Missing) == 0 {
		d.fatal("%d acked messages have come back, and nothing is missing", back)
	}
	for body := range d.f.live {
		if there[body] || bodies[body] {
			continue
		}
		if d.lostWith(body) {
			continue
		}
		d.fatal("after Repair an intact message is missing: %.40q (repair: %+v)", body, rep)
	}
}

// lostWith says whether a message may be missing though its bytes are whole: rows of the tree go with the page that leads to
// them, and with the one that says how they lie.
func (d *damaged) lostWith(body string) bool {
	return filepath.Base(d.x.file) == "tree" && d.f.inTree[body]
}

// bodiesAt returns the messages whose record or row may be hit by the injury.
func (d *damaged) bodiesAt(x injury) map[string]bool {
	name, err := filepath.Rel(d.dir, x.file)
	if err != nil {
		d.t.Fatal(err)
	}
	if d.places[name] == nil {
		whole, err := os.ReadFile(filepath.Join(d.f.dir, name))
		if err != nil {
			d.t.Fatal(err)
		}
		d.places[name] = make(map[string]int64)
		for body := range d.f.live {
			d.places[name][body] = int64(bytes.Index(whole, []byte(body)))
		}
	}
	hit := make(map[string]bool)
	for body, at := range d.places[name] {
		if at >= 0 && at-150 < x.to && at+int64(len(body))+100 > x.from {
			hit[body] = true
		}
	}
	return hit
}
