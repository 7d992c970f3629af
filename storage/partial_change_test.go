package storage_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
)

// Clients resend a request that gets "no leader", so one that has taken effect in part must not return ErrReadOnly alone.
func TestStepDownDuringARequestLeavesItsOutcomeUnknown(t *testing.T) {
	const versions = 1025 // one more than a commit of a cancellation takes
	buryVersions := func(t *testing.T, c *storage.Session) {
		for range versions {
			putReq(t, c, "q", keyed(storage.PutAdd, "a", ""))
			buryFirst(t, c, "no")
		}
	}

	for name, tt := range map[string]struct {
		fill func(*testing.T, *storage.Session)
		run  func(*storage.Store) (changed int, err error)
	}{
		"cancel": {
			fill: func(t *testing.T, c *storage.Session) {
				buryVersions(t, c)
				kick(t, c, versions, versions)
			},
			run: func(s *storage.Store) (int, error) { return s.NewSession().Cancel(q, "a") },
		},
		"kick": {
			fill: buryVersions,
			run:  func(s *storage.Store) (int, error) { return s.NewSession().Kick(q, versions) },
		},
		"purge all": {
			fill: func(t *testing.T, c *storage.Session) {
				for i := range 2001 { // one more than a batch
					_, err := c.Enqueue(fmt.Append(nil, i), storage.PutRequest{})
					noErrors(t, err)
				}
			},
			run: func(s *storage.Store) (int, error) { n, err := s.PurgeAll(); return int(n), err },
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fakeConsensus{}
				s := lead(t, f, storage.Options{})
				c := s.NewSession()
				tt.fill(t, c)
				noErrors(t, c.Commit())

				synctest.Wait()
				f.set(func() { f.delay = time.Second })
				steppedDown := make(chan error, 1)
				time.AfterFunc(time.Millisecond, func() { steppedDown <- s.StepDown("") })
				changed, err := tt.run(s)
				noErrors(t, <-steppedDown)
				if changed == 0 || !errors.Is(err, storage.ErrReadOnly) || !errors.Is(err, storage.ErrPartial) {
					t.Errorf("got %d, %v; want a part, and an unknown outcome because of the step-down", changed, err)
				}

				if _, err := tt.run(s); !errors.Is(err, storage.ErrReadOnly) || errors.Is(err, storage.ErrUnknownOutcome) {
					t.Errorf("on the follower: got %v, want a plain refusal", err)
				}
			})
		})
	}
}
