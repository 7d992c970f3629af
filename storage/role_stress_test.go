package storage_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// A node changes its role while clients take messages, fail, and bring dead letters back. As a slave it writes no record of its own.
func TestRoleChangesUnderLoad(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{Sync: storage.SyncNever, Window: 8, Memory: 1 << 20, ForgetAfter: time.Millisecond})
	setting(t, s, "q", "max_deliveries", "2")
	setting(t, s, "q", "dead_ttl", "1ms")
	if err := s.SetRecurringJob(storage.RecurringJob{Name: "s", Queue: "q", Line: "every 1s", Body: []byte("x"), Priority: 1}); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	var wg sync.WaitGroup
	for i := range 6 {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(testmode.Seed(t), uint64(i)))
			for ctx.Err() == nil {
				c := s.NewSession()
				for range 20 {
					var err error
					switch rng.IntN(8) {
					case 0, 1:
						_, err = c.Enqueue(q, storage.PutRequest{Body: []byte("m"), Priority: 1, Expire: time.Now().Add(time.Duration(rng.IntN(40)) * time.Millisecond)})
					case 2, 3:
						_, _, err = c.Reserve(q, storage.ReserveOptions{Lease: time.Duration(rng.IntN(3)) * time.Millisecond})
					case 4:
						err = c.Fail(q, storage.Pick{}, storage.Failure{Text: []byte("no"), How: queue.Retry(rng.IntN(4))})
					case 5:
						_, err = c.Kick(q, 3)
					case 6:
						w := c.Wait([][]byte{q}, make([]storage.ReserveOptions, 1), func() {})
						time.Sleep(time.Millisecond)
						_, _, _, err = w.Take()
					case 7:
						err = s.ChangeSettings(settings.Scope{Prefix: true}, func(v *settings.Values) error {
							return v.Parse("max_reserved", fmt.Sprint(1+rng.IntN(5)))
						})
					}
					if err != nil && !errors.Is(err, storage.ErrReadOnly) && !errors.Is(err, storage.ErrNotFound) {
						t.Error(err)
					}
				}
				c.Commit()
				c.Close()
			}
		})
	}
	for ctx.Err() == nil {
		if err := s.StepDown("127.0.0.1:1"); err != nil {
			t.Fatal(err)
		}
		at := s.Position()
		time.Sleep(5 * time.Millisecond)
		if now := s.Position(); now != at {
			t.Fatalf("a slave has written records of its own: %v, then %v", at, now)
		}
		if err := s.Promote(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Millisecond)
	}
	wg.Wait()
	if err := countsError(s); err != nil {
		t.Error(err)
	}
}
