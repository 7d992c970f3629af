package storage_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"qserver/storage"
	"qserver/storage/queue"
)

// bury enqueues a message and makes it a dead letter.
func bury(t *testing.T, c *storage.Session, body, why string) uint64 {
	t.Helper()
	id := put(t, c, "q", body)
	buryFirst(t, c, why)
	return id
}

func buryFirst(t *testing.T, c *storage.Session, why string) {
	t.Helper()
	d := reserve(t, c, storage.ReserveOptions{})
	if err := c.Fail(q, storage.Pick{Receipt: d.Receipt}, storage.Failure{How: queue.RetryNever, Text: []byte(why)}); err != nil {
		t.Fatal(err)
	}
	if err := c.Commit(); err != nil {
		t.Fatal(err)
	}
}

func kick(t *testing.T, c *storage.Session, n, want int) {
	t.Helper()
	if got, err := c.Kick(q, n); got != want || err != nil {
		t.Fatalf("kicked %d, %v, want %d", got, err, want)
	}
}

func TestKickBringsBackWhatDiedFirst(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, storage.Options{})
	c := s.NewSession()
	defer c.Close()
	for i := range 3 {
		bury(t, c, fmt.Sprint("dead", i), "no")
	}
	kick(t, c, 2, 2)
	if got := drain(t, s, "q"); !slices.Equal(got, []string{"dead0", "dead1"}) {
		t.Errorf("after a kick of 2: drained %q, want dead0 and dead1", got)
	}
	kick(t, c, 5, 1)
	kick(t, c, 5, 0)
	if got := drain(t, s, "q"); !slices.Equal(got, []string{"dead2"}) {
		t.Errorf("after a kick of the rest: drained %q, want dead2", got)
	}
}

// A queue without dead letters has its delayed messages kicked, whether memory has them or not.
func TestKickMakesDelayedMessagesReady(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{Window: 1})
	c := s.NewSession()
	defer c.Close()
	for i := range 20 {
		putReq(t, c, "q", storage.PutRequest{Body: fmt.Append(nil, i), Delay: time.Hour, Expire: time.Now().Add(2 * time.Hour)})
	}
	if err := s.Checkpoint(context.Background()); err != nil {
		t.Fatal(err)
	}
	kick(t, c, 15, 15)
	wantCounts(t, s, "q", 20, 15, 0)
	if got := drain(t, s, "q"); len(got) != 15 {
		t.Errorf("got %d messages, want 15", len(got))
	}
	kick(t, c, 15, 5)
	wantCounts(t, s, "q", 5, 5, 0)
}

// A purge that came before a dead letter's return spares it, in memory, in the tree and after a restart.
func TestPurgeSparesWhatComesBackLater(t *testing.T) {
	dir := t.TempDir()
	s, err := storage.Open(dir, storage.Options{MinFreeDisk: 1})
	if err != nil {
		t.Fatal(err)
	}
	c := s.NewSession()
	bury(t, c, "poison", "no")
	if n, err := s.Purge(q); n != 0 || err != nil {
		t.Fatalf("purged %d, %v", n, err)
	}
	kick(t, c, 1, 1)
	if _, err := s.Purge([]byte("other")); err != nil {
		t.Fatal(err)
	}
	c.Close()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = open(t, dir, storage.Options{})
	if got := drain(t, s, "q"); !slices.Equal(got, []string{"poison"}) {
		t.Errorf("after a restart: drained %q, want poison", got)
	}
}

// A purge right behind a return takes the message, though its id is an old one.
func TestPurgeTakesWhatHasComeBack(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	bury(t, c, "poison", "no")
	kick(t, c, 1, 1)
	if n, err := s.Purge(q); n != 1 || err != nil {
		t.Fatalf("purged %d, %v", n, err)
	}
	if got := drain(t, s, "q"); len(got) != 0 {
		t.Errorf("drained %q from q, want nothing", got)
	}
}

func TestDeadLettersAndTheirGroups(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	var ids []uint64
	for i := range 6 {
		why := fmt.Sprintf("timeout after %d s\nat line %d", i, i)
		if i%3 == 2 {
			why = "no such user"
		}
		ids = append(ids, bury(t, c, fmt.Sprint("m", i), why))
	}
	groups, err := storage.ErrorGroups(s, q)
	if err != nil || len(groups) != 2 {
		t.Fatalf("error groups of q: got %+v, %v, want 2", groups, err)
	}
	slices.SortFunc(groups, func(a, b storage.ErrorGroup) int { return int(b.Count - a.Count) })
	if g := groups[0]; g.Text != "timeout after ‹n› s" || g.Count != 4 || g.Queue != "q" || g.Sample != ids[4] {
		t.Errorf("largest error group: got %+v, want 4 timeouts in q with the sample %d", g, ids[4])
	}
	var got []uint64
	all, _ := list(t, s, storage.Dead, storage.MessageFilter{ErrorClass: groups[0].ErrorClass, HasErrorClass: true}, 3)
	for _, d := range all {
		got = append(got, d.ID)
	}
	if want := []uint64{ids[0], ids[1], ids[3], ids[4]}; !slices.Equal(got, want) {
		t.Errorf("got %d, want %d", got, want)
	}
}

// A queue that a get waits for is created while others kick it.
func TestKickWhileTheQueueIsCreated(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	w, c, k := s.NewSession(), s.NewSession(), s.NewSession()
	defer c.Close()
	defer k.Close()
	for i := range 500 {
		name := fmt.Append(nil, "q", i)
		waiter := w.Wait([][]byte{name}, []storage.ReserveOptions{{}}, func() {})
		var wg sync.WaitGroup
		wg.Go(func() { k.Kick(name, 1) })
		wg.Go(func() { put(t, c, string(name), "m") })
		wg.Wait()
		waiter.Take()
	}
	w.Close()
}

// A queue has 256 groups of errors. Others are counted together, and all of them end with their dead letters.
func TestManyErrorGroups(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, storage.Options{})
	c := s.NewSession()
	defer c.Close()
	for i := range 600 {
		n := i % 300
		bury(t, c, "m", fmt.Sprintf("error %c%c", 'a'+n/20, 'a'+n%20))
		if i == 250 || i == 400 {
			if err := s.Checkpoint(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	}
	groups, err := storage.ErrorGroups(s, q)
	if err != nil {
		t.Fatal(err)
	}
	sum, others := int64(0), int64(0)
	for _, g := range groups {
		if sum += g.Count; g.ErrorClass == 0 {
			others = g.Count
		}
	}
	if len(groups) != 257 || sum != 600 || others != 2*44 {
		t.Errorf("%d groups with %d dead letters, %d of them others; want 257, 600, 88", len(groups), sum, others)
	}
	kick(t, c, 300, 300)
	kick(t, c, 1000, 300)
	if groups, err := storage.ErrorGroups(s, q); len(groups) != 0 || err != nil {
		t.Errorf("after all have come back: %+v, %v", groups, err)
	}
}

// Dead letters that are kicked one by one don't stay in the tree, where each kick would have to pass them.
func TestKickOneByOne(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	for range 200 {
		bury(t, c, "m", "no")
	}
	for range 150 {
		storage.ForgetLastKick(s)
		kick(t, c, 1, 1)
	}
	if n := storage.DeadInTree(s, "q"); n < 50 || n > 100 {
		t.Errorf("the tree has %d dead letters, want the 50 that are left and a few", n)
	}
	kick(t, c, 100, 50)
}
