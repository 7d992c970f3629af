package qserver

import (
	"testing"
	"time"

	"qserver/cmd/qserver/servertest"
)

func TestPrefix(t *testing.T) {
	url, ctx := servertest.Start(t, "-allow-flush-all").Addr()+patient, t.Context()
	shop := connect(t, url+"&prefix=shop.")
	const queue = "shop.a" // only one prefix is added and removed
	put(t, shop, Message{Queue: queue})
	wantCounts(t, shop, queue, Counts{Ready: 1})
	wantCounts(t, connect(t, url), "shop.shop.a", Counts{Ready: 1})

	wantError(t, shop.Requeue(ctx, take(t, shop, queue), 0), nil)
	wantError(t, shop.Fail(ctx, take(t, shop, "other", queue), "no", time.Millisecond), nil)
	job := take(t, shop, "other", queue)
	if job.Queue != queue {
		t.Errorf("got the queue %q, want %q", job.Queue, queue)
	}
	wantError(t, shop.Extend(ctx, job, time.Hour), nil)
	wantError(t, shop.Bury(ctx, job, "no"), nil)

	for range 3 {
		put(t, shop, Message{Queue: job.Queue})
	}
	wantError(t, shop.Ack(ctx, take(t, shop, queue)), nil)
	wantError(t, shop.AckFailed(ctx, take(t, shop, queue), "no"), nil)
	if n, err := shop.Purge(ctx, queue); n != 1 || err != nil {
		t.Errorf("purged %d, %v; want 1", n, err)
	}
}
