package queue_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

var shortLease = queue.ReserveOpts{Lease: time.Second}

func (b *bench) lapseAll() {
	b.tick(2 * time.Second)
	b.ix.Lapse(1 << 20)
}

// plainClient uses no receipts. A rival takes some of the messages that it loses.
type plainClient struct {
	*bench
	rng      *rand.Rand
	seed     uint64
	h, rival queue.Holder
	finished map[uint64]bool // by message ID
}

func (c *plainClient) get() *queue.Reservation {
	c.put("q", "", uint32(c.rng.IntN(2)))
	if c.rng.IntN(3) == 0 {
		c.take("q", &c.rival, shortLease)
		c.put("q", "", 1)
	}
	return c.take("q", &c.h, shortLease)
}

func (c *plainClient) send(intent queue.Intent) *queue.Reservation {
	return c.ix.PickFor(intent, &c.h, c.ix.Lookup([]byte("q")), 0, nil)
}

// reply finishes or fails job, and returns the reservation that the reply hit.
func (c *plainClient) reply(job *queue.Reservation) *queue.Reservation {
	if c.rng.IntN(3) == 0 {
		hit := c.send(queue.ToRelease)
		if hit != nil {
			c.release(hit)
		}
		return hit
	}
	c.finished[job.Msg.ID] = true
	hit := c.send(queue.ToAck)
	if hit != nil {
		if !c.finished[hit.Msg.ID] {
			c.t.Fatalf("seed %d: the ack of %d deleted the unfinished job %d", c.seed, job.Msg.ID, hit.Msg.ID)
		}
		c.apply(c.ix.ProposeAck(hit))
	}
	return hit
}

// want checks that a command for job hit no other message, and that it did hit if it must.
func (c *plainClient) want(job, hit *queue.Reservation, must bool) {
	if hit == nil && must || hit != nil && hit.Msg.ID != job.Msg.ID {
		c.t.Fatalf("seed %d: a command for job %d hit %+v", c.seed, job.Msg.ID, hit)
	}
}

// oneAtATime replies on time, late or never. Only its first reply after an abandoned job may miss.
func (c *plainClient) oneAtATime() {
	inStep := true
	for range 100 {
		job, late := c.get(), c.rng.IntN(3) == 0
		if late {
			c.lapseAll()
		}
		giveUp := late
		for range c.rng.IntN(3) {
			hit := c.send(queue.ToTouch)
			c.want(job, hit, inStep && !late)
			giveUp = hit == nil
		}
		if giveUp && c.rng.IntN(2) == 0 {
			inStep = false
			continue
		}
		c.want(job, c.reply(job), inStep && !late)
		inStep = true
	}
}

// prefetch replies to every job in order, however late.
func (c *plainClient) prefetch() {
	var jobs []*queue.Reservation
	if c.seed%2 == 0 {
		jobs = append(jobs, c.get(), c.get())
	} else { // the queue is too short for it to hold two
		c.put("q", "", 0)
		job := c.take("q", &c.h, shortLease)
		c.ix.Reserve(job.Msg.Queue(), &c.h, shortLease)
		c.want(job, c.reply(job), true)
	}
	for range 200 {
		switch n := c.rng.IntN(10); {
		case n == 0:
			c.lapseAll()
		case n < 5 || len(jobs) == 0:
			jobs = append(jobs, c.get())
		case n == 5:
			c.want(jobs[0], c.send(queue.ToTouch), c.ix.Current(jobs[0]))
		default:
			held := c.ix.Current(jobs[0])
			c.want(jobs[0], c.reply(jobs[0]), held)
			jobs = jobs[1:]
		}
	}
}

// abandonBatches sometimes drops the rest of a batch. That puts it out of step, but must lose no job.
func (c *plainClient) abandonBatches() {
	for range 40 {
		var jobs []*queue.Reservation
		for range 1 + c.rng.IntN(4) {
			jobs = append(jobs, c.get())
		}
		for _, job := range jobs {
			if c.rng.IntN(8) == 0 {
				c.lapseAll()
				break
			}
			c.reply(job)
		}
	}
}

func TestRepliesWithoutReceipts(t *testing.T) {
	for name, run := range map[string]func(*plainClient){
		"one at a time": (*plainClient).oneAtATime, "prefetch": (*plainClient).prefetch, "abandoned batches": (*plainClient).abandonBatches,
	} {
		t.Run(name, func(t *testing.T) {
			stream := testmode.Seed(t)
			for seed := range uint64(300) {
				run(&plainClient{bench: newBench(t), seed: seed, rng: rand.New(rand.NewPCG(seed, stream)), finished: map[uint64]bool{}})
			}
		})
	}
}

func TestPlaceholdersAreBounded(t *testing.T) {
	const lapses = 3000
	b := newBench(t)
	b.apply(b.ix.ProposeSettings(settings.Scope{Name: "q"}, settings.Values{Has: settings.HasBackoff}))
	var h, other queue.Holder
	for _, body := range []string{"first", "lapsing", "last"} {
		b.put("q", body, 1)
	}
	b.take("q", &h, queue.ReserveOpts{})
	for range lapses {
		b.take("q", &h, shortLease)
		b.lapseAll()
	}
	b.take("q", &other, queue.ReserveOpts{})
	b.take("q", &h, queue.ReserveOpts{})
	if n := h.Remembered(); n > 100 {
		t.Errorf("%d reservations of one queue are remembered", n)
	}
	b.apply(b.ix.ProposeAck(b.pick(&h, "q", 0, "")))
	for i := range lapses {
		if r := b.pick(&h, "q", 0, ""); r != nil {
			t.Fatalf("late ack %d hit %s", i, r.Msg.Body)
		}
	}
	wantBody(t, b.pick(&h, "q", 0, ""), "last")

	for i := range 1000 {
		name := fmt.Sprint("q", i)
		b.put(name, "", 1)
		b.take(name, &h, shortLease)
		b.lapseAll()
	}
	if n := h.Remembered(); n > 300 {
		t.Errorf("%d reservations of many queues are remembered", n)
	}
	wantBody(t, b.pick(&h, "q", 0, ""), "last")
}

func TestLateAckByTagSparesAnotherHolder(t *testing.T) {
	b := newBench(t)
	var h, other queue.Holder
	b.put("q", "lapsing", 1)
	b.take("q", &h, queue.ReserveOpts{Lease: time.Second, Tag: "job"})
	b.lapseAll()
	b.put("q", "urgent", 0)
	b.take("q", &other, queue.ReserveOpts{Tag: "job"})
	if r := b.ix.PickFor(queue.ToAck, &h, b.ix.Lookup([]byte("q")), 0, []byte("job")); r != nil {
		t.Errorf("the late ack hit %s", r.Msg.Body)
	}
}

// A loop that polls until its abandoned job returns is no prefetcher.
func TestPollingLoopGetsBackInStep(t *testing.T) {
	stream := testmode.Seed(t)
	for seed := range uint64(20) {
		c := &plainClient{bench: newBench(t), seed: seed, rng: rand.New(rand.NewPCG(seed, stream)), finished: map[uint64]bool{}}
		c.put("q", "", 0)
		c.ix.Reserve(c.take("q", &c.h, shortLease).Msg.Queue(), &c.h, shortLease)
		c.lapseAll()
		c.reply(c.get())
		c.oneAtATime()
	}
}
