package storage_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/settings"
)

// Cold messages expire without their groups being told. Those groups must neither use up the reads of a get nor count for the queue's age.
func TestGroupsWhoseColdMessagesAreGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := storage.OpenPassive(t.TempDir(), storage.Options{Window: 4, Sync: storage.SyncNever, MinFreeDisk: 1})
		noErrors(t, err)
		defer s.Close()
		c := s.NewSession()
		for i := range 2000 {
			_, err := c.Enqueue(q, storage.PutRequest{Group: fmt.Sprint(i), Expire: time.Now().Add(time.Hour)})
			noErrors(t, err)
		}
		noErrors(t, c.Commit(), s.Checkpoint(t.Context()))
		time.Sleep(2 * time.Hour)
		noErrors(t, storage.RunTimers(s))
		putReq(t, c, "q", inGroup("late", 0, "late"))
		time.Sleep(time.Second)
		if st, _ := s.Queue(q); st.Ready != 1 || st.Age > time.Second {
			t.Errorf("%d ready messages of age %v, want 1 of at most 1s", st.Ready, st.Age)
		}
		wantReserved(t, c, 1, "late")
	})
}

func heldAge() time.Duration { return testmode.Size(time.Hour, 2*time.Minute) }

// The age is what reports a queue as stuck.
func TestAgeBehindHeldGroups(t *testing.T) {
	for _, groups := range []int{1, 100} {
		t.Run(fmt.Sprint(groups), func(t *testing.T) {
			groupStates(t, func(t *testing.T, s *storage.Store, settle func() *storage.Store) {
				c := s.NewSession()
				for i := range 2 * groups {
					putReq(t, c, "q", inGroup(fmt.Sprint(i/2), settings.GroupOrdered, ""))
				}
				reserveBodies(t, c, groups)
				for range groups {
					noErrors(t, c.Release(q, storage.Pick{}, 24*time.Hour), c.Commit())
				}
				time.Sleep(heldAge())
				s = settle()
				synctest.Wait()
				wantReserved(t, s.NewSession(), 1, "")
				if st, _ := s.Queue(q); !st.GroupsFull || st.Age != heldAge() {
					t.Errorf("GroupsFull is %v and the age %v, want true and %v", st.GroupsFull, st.Age, heldAge())
				}
			})
		})
	}
}

// When an endpoint is down, most held groups have nothing behind their retry. The age must not depend on which of them are sampled.
func TestAgeBehindFewOfManyHeldGroups(t *testing.T) {
	groupStates(t, func(t *testing.T, s *storage.Store, settle func() *storage.Store) {
		const groups = 500
		c := s.NewSession()
		for i := range groups + 1 {
			_, err := c.Enqueue(q, inGroup(fmt.Sprint(i%groups), settings.GroupOrdered, ""))
			noErrors(t, err)
		}
		noErrors(t, c.Commit())
		reserveBodies(t, c, groups)
		for range groups {
			noErrors(t, c.Release(q, storage.Pick{}, 24*time.Hour))
		}
		noErrors(t, c.Commit())
		time.Sleep(heldAge())
		s = settle()
		synctest.Wait()
		for range 20 {
			if st, _ := s.Queue(q); st.Ready != 1 || st.Age != heldAge() {
				t.Fatalf("%d ready messages of age %v, want 1 of %v", st.Ready, st.Age, heldAge())
			}
		}
	})
}

func TestAgeOfOneBlockedGroupAmongMany(t *testing.T) {
	for _, held := range []bool{true, false} {
		t.Run(fmt.Sprint("held=", held), func(t *testing.T) {
			groupStates(t, func(t *testing.T, s *storage.Store, settle func() *storage.Store) {
				const running, age = 300, 10 * time.Second
				c := s.NewSession()
				putOrdered(t, c, "old", 1, 2)
				var heldFor time.Duration
				if held {
					heldFor = age
					reserveBodies(t, c, 1)
					noErrors(t, c.Release(q, storage.Pick{}, time.Hour), c.Commit())
				}
				time.Sleep(age)
				putOrdered(t, c, "new", running, 2)
				s = settle()
				reserveBodies(t, s.NewSession(), running+1)
				synctest.Wait()
				for range 20 {
					if st, _ := s.Queue(q); st.Age != age || st.HeldAge != heldFor {
						t.Fatalf("the age is %v, and %v in held groups; want %v and %v", st.Age, st.HeldAge, age, heldFor)
					}
				}
				noErrors(t, storage.CheckIndex(s))
			})
		})
	}
}
