package storage_test

import (
	"errors"
	"testing"
	"time"

	"qserver/storage"
	"qserver/storage/queue"
)

func (k *keyTest) wantCancelLive(key string, want int) {
	k.Helper()
	if n, err := k.c.CancelLive(q, key); n != want || err != nil {
		k.Fatalf("CancelLive(%q) = %d, %v; want %d", key, n, err, want)
	}
}

func (k *keyTest) wantNotFound(request string, err error) {
	k.Helper()
	if !errors.Is(err, storage.ErrNotFound) {
		k.Fatalf("%s: %v, want ErrNotFound", request, err)
	}
}

func TestCancelLiveRemovesEveryVersion(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		k.add("a", "superseded")
		superseded := k.lease()
		k.add("b", "bystander")
		bystander := k.lease()
		k.set("a", "retried")
		retried := k.lease()
		k.ok(k.c.Fail(q, retried, storage.Failure{How: queue.RetryAfterDelay, Delay: time.Minute}))
		k.settle()

		k.wantCancelLive("a", 2)
		k.settle()

		k.wantNotFound("Touch", k.c.Touch(q, superseded, time.Hour))
		k.wantNotFound("Release", k.c.Release(q, superseded, 0))
		k.ok(k.c.Ack(q, bystander))
		k.wantFree("a")
		k.wantJobs("again")
	})
}

func TestCancelReservedFreesTheGroupSlot(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		running := k.try(storage.PutRequest{Body: []byte("running"), Group: "g", GroupLimit: 1}, nil)
		next := k.try(storage.PutRequest{Body: []byte("next"), Group: "g", GroupLimit: 1}, nil)
		pick := k.lease()
		k.settle()

		k.wantNotFound("canceling a ready job", k.c.CancelReserved(q, next))
		k.wantNotFound("canceling in another queue", k.c.CancelReserved([]byte("other"), running))
		k.ok(k.c.CancelReserved(q, running))
		k.wantNotFound("canceling again", k.c.CancelReserved(q, running))
		k.wantNotFound("Ack", k.c.Ack(q, pick))
		k.settle()
		k.wantJobs("next")
	})
}

// Either answer must survive a power cut: the job must not run again.
func TestCancelOfARunningJobIsDurable(t *testing.T) {
	s := openForKeys(t, t.TempDir(), storage.Options{Sync: storage.SyncEnqueue})
	worker, operator := s.NewSession(), s.NewSession()
	for _, ackedFirst := range []bool{false, true} {
		putReq(t, worker, "q", keyed(storage.PutAdd, "a", "payment"))
		job := reserve(t, worker, storage.ReserveOptions{})
		var want error
		if ackedFirst {
			noErrors(t, worker.Ack(q, storage.Pick{}))
			want = storage.ErrNotFound
		}

		if err := operator.CancelReserved(q, job.ID); err != want {
			t.Fatalf("acked first: %v; CancelReserved: %v, want %v", ackedFirst, err, want)
		}
		noErrors(t, operator.Commit())
		if st := s.Stats(); st.Synced != st.LSN {
			t.Fatalf("acked first: %v; the log is synced up to LSN %d of %d", ackedFirst, st.Synced, st.LSN)
		}
		worker = s.NewSession()
	}
}

func TestCancelBeforeDeliveryKeepsPlainAcksInStep(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		worker := k.s.NewSession()
		waiter := worker.Wait([][]byte{q}, []storage.ReserveOptions{{}}, func() {})
		k.add("a", "canceled")
		k.ok(k.c.Commit())
		k.wantCancelLive("a", 1)
		if _, job, ok, err := waiter.Take(); ok || err != nil {
			k.Fatalf("Take = %q, %v; want no job", job.Body, err)
		}

		k.add("b", "next")
		k.ok(k.c.Commit())
		reserve(k.T, worker, storage.ReserveOptions{})
		k.ok(worker.Ack(q, storage.Pick{}), worker.Commit())
	})
}
