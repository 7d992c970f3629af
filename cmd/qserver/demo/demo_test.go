package demo

import (
	"context"
	"errors"
	"testing"

	"github.com/bradfitz/gomemcache/memcache"

	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
)

func TestOtherSellersPassTheFlood(t *testing.T) {
	s := servertest.Start(t, "-sync", "never")
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- Run(ctx, s.Addr(), s.AdminAddr()) }()
	defer func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}()
	p := &harness.Process{Addr: s.Addr(), HTTP: s.AdminAddr()}
	flooded := func() bool { return p.State(t, "product.import").Ready > floodJobs/2 }
	harness.Eventually(t, "the queue is flooded", flooded)
	harness.Eventually(t, "the flood is a closed batch", func() bool {
		batch := p.API(t, "GET queues/search.index/batches/megamart", nil)
		return batch["state"] == "closed" && batch["total"] == float64(floodJobs)
	})

	c := (&simulation{memcached: s.Addr()}).connect(ctx)
	if err := c.Set(&memcache.Item{Key: "product.import/group=newcomer/key=probe"}); err != nil {
		t.Fatal(err)
	}
	harness.Eventually(t, "another seller's job is done", func() bool {
		_, err := c.Get("product.import/key=probe/info")
		return errors.Is(err, memcache.ErrCacheMiss)
	})
	if !flooded() {
		t.Error("the job waited for the flood")
	}
}

func TestDeploySlowsOneClassAndBreaksAnother(t *testing.T) {
	q, slower, broken := queue{classes: defaultClasses}, 0, 0
	for _, c := range q.classes {
		body := []byte(new(simulation).fillTemplate(railsJob(c.name, c.arguments)))
		before, failed := q.behavior(body, false)
		after, fails := q.behavior(body, true)
		if before != c.meanRunTime || failed > 0 {
			t.Errorf("before the deploy, %s takes %s and fails with probability %v", body, before, failed)
		}
		if after > before {
			slower++
		}
		if fails > 0 {
			broken++
		}
	}
	if slower != 1 || broken != 1 {
		t.Errorf("%d classes are slower and %d fail, want one each", slower, broken)
	}
}
