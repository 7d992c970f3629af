package storage_test

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/ulog"
)

// These tests run a store in simulated time, in which only an fsync and the clients take any.

const simulatedFsync = 2 * time.Millisecond

// cloudDisk is a disk whose fsync takes simulatedFsync once slow is set, and does nothing else.
type cloudDisk struct {
	ulog.FS
	slow atomic.Bool
}

func (d *cloudDisk) OpenFile(name string, flag int) (ulog.File, error) {
	f, err := d.FS.OpenFile(name, flag)
	return cloudFile{f, d}, err
}

type cloudFile struct {
	ulog.File
	disk *cloudDisk
}

func (f cloudFile) Sync() error {
	if f.disk.slow.Load() {
		time.Sleep(simulatedFsync)
	}
	return nil
}

// roundKinds open a store for each thing that a commit can wait for. After speedUp, rounds take no time.
var roundKinds = map[string]func(*testing.T) (s *storage.Store, speedUp func()){
	"fsync": func(t *testing.T) (*storage.Store, func()) { return openOnCloudDisk(t, storage.Options{}) },
	"cluster": func(t *testing.T) (*storage.Store, func()) {
		f := &fakeConsensus{delay: simulatedFsync}
		return lead(t, f, storage.Options{}), func() { f.delay = 0 }
	},
}

func openOnCloudDisk(t *testing.T, o storage.Options) (s *storage.Store, speedUp func()) {
	disk := &cloudDisk{FS: ulog.OS{}}
	o.FS, o.SegmentBytes, o.MinFreeDisk = disk, 4<<20, 1
	s, err := storage.Open(t.TempDir(), o)
	if err != nil {
		t.Fatal(err)
	}
	// Simulated time stops while a goroutine waits for a mutex, so background work must not meet a slow fsync.
	time.Sleep(time.Minute + time.Millisecond)
	disk.slow.Store(true)
	t.Cleanup(func() {
		disk.slow.Store(false)
		time.Sleep(simulatedFsync)
		s.Close()
	})
	return s, func() { disk.slow.Store(false) }
}

func enqueueAndCommit(t *testing.T, c *storage.Session) {
	_, err := c.Enqueue([]byte("jobs"), storage.PutRequest{Body: []byte("x")})
	if err := errors.Join(err, c.Commit()); err != nil {
		t.Error(err)
	}
}

// closedLoop has each client enqueue again shortly after its reply, and returns the mean latency once the policy has settled.
// With reconnect, each request has a new session, as over HTTP.
func closedLoop(t *testing.T, s *storage.Store, clients int, reconnect bool) time.Duration {
	const warmUp, measured = 40, 20
	var wg sync.WaitGroup
	sums := make([]time.Duration, clients)
	for i := range clients {
		wg.Go(func() {
			c := s.NewSession()
			for n := range warmUp + measured {
				time.Sleep(100*time.Microsecond + time.Duration(i)*5*time.Microsecond)
				began := time.Now()
				enqueueAndCommit(t, c)
				if n >= warmUp {
					sums[i] += time.Since(began)
				}
				if reconnect {
					c.Close()
					c = s.NewSession()
				}
			}
			c.Close()
		})
	}
	wg.Wait()
	var sum time.Duration
	for _, one := range sums {
		sum += one
	}
	return sum / time.Duration(clients*measured)
}

func TestClientsThatWaitForRepliesShareOneRound(t *testing.T) {
	for kind, open := range roundKinds {
		for _, tt := range []struct {
			clients   int
			reconnect bool
			rounds    float64 // that an enqueue may take; without gathering, several clients take nearly 2
		}{{1, false, 1}, {1, true, 1}, {2, false, 1.05}, {8, false, 1.25}, {8, true, 1.25}, {32, false, 1.25}} {
			t.Run(fmt.Sprint(kind, tt), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s, _ := open(t)
					got := closedLoop(t, s, tt.clients, tt.reconnect)
					if rounds := float64(got) / float64(simulatedFsync); rounds > tt.rounds {
						t.Errorf("an enqueue takes %.2f rounds, want at most %.2f", rounds, tt.rounds)
					}
				})
			})
		}
	}
}

// With a slave whose disk is as slow, an enqueue takes two fsyncs at best, and three or more if the clients form three groups.
func TestClientsThatWaitForSlavesShareRounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := openOnCloudDisk(t, storage.Options{MinSlaves: 1, MinSlavesTimeout: time.Minute})
		go func() {
			for confirmed := uint64(0); t.Context().Err() == nil; time.Sleep(20 * time.Microsecond) {
				if lsn := s.SyncedLSN(); lsn > confirmed {
					time.Sleep(simulatedFsync)
					s.ReplicatedTo(lsn, 1)
					confirmed = lsn
				}
			}
		}()
		time.Sleep(2 * simulatedFsync)
		if s.QuorumState().Degraded {
			t.Fatal("enqueues do not wait for the slave")
		}
		if rounds := float64(closedLoop(t, s, 8, false)) / float64(simulatedFsync); rounds > 2.5 {
			t.Errorf("an enqueue takes %.2f fsyncs, want at most 2.5", rounds)
		}
		t.Cleanup(func() { time.Sleep(2 * simulatedFsync) }) // the slave ends
	})
}

// openLoop enqueues after each of the gaps, whether or not earlier requests have their replies. It returns the sorted latencies.
func openLoop(t *testing.T, gaps []time.Duration, gathers bool) []time.Duration {
	latencies := make([]time.Duration, len(gaps))
	synctest.Test(t, func(t *testing.T) {
		s, _ := openOnCloudDisk(t, storage.Options{})
		if !gathers {
			storage.StopGathering(s)
		}
		var wg sync.WaitGroup
		for i, gap := range gaps {
			time.Sleep(gap)
			wg.Go(func() {
				c := s.NewSession()
				defer c.Close()
				began := time.Now()
				enqueueAndCommit(t, c)
				latencies[i] = time.Since(began)
			})
		}
		wg.Wait()
	})
	slices.Sort(latencies)
	return latencies
}

func TestIndependentArrivalsKeepTheirLatency(t *testing.T) {
	for _, perSecond := range []int{450, 505, 530, 800, 2000, 10_000} {
		for _, random := range []bool{false, true} {
			t.Run(fmt.Sprintf("%d a second, random %v", perSecond, random), func(t *testing.T) {
				rng := testmode.Rand(t)
				gaps := slices.Repeat([]time.Duration{time.Second/time.Duration(perSecond) + 7}, 1500) // 7 ns: never at the instant when a round ends
				for i := 0; random && i < len(gaps); i++ {
					gaps[i] = time.Duration(float64(gaps[i]) * rng.ExpFloat64())
				}
				got, without := openLoop(t, gaps, true), openLoop(t, gaps, false)
				for _, percentile := range []int{50, 99} {
					at := len(gaps) * percentile / 100
					if got[at] > without[at]+without[at]/10 {
						t.Errorf("p%d is %v, and %v without gathering", percentile, got[at], without[at])
					}
				}
			})
		}
	}
}

// Whatever is no client's ordinary commit ends the wait at once.
func TestWhatEndsTheWaitForAGroup(t *testing.T) {
	for kind, open := range roundKinds {
		for name, do := range map[string]func(*storage.Store, *storage.Session) error{
			"Close":                func(s *storage.Store, _ *storage.Session) error { return s.Close() },
			"StepDown":             func(s *storage.Store, _ *storage.Session) error { return s.StepDown("master.invalid:1") },
			"a client that leaves": func(_ *storage.Store, c *storage.Session) error { c.Close(); return nil },
		} {
			t.Run(kind+" "+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s, speedUp := open(t)
					leader, other := gatherTwoOfThree(t, s)
					speedUp()
					began := time.Now()
					var wg sync.WaitGroup
					wg.Go(func() {
						if err := do(s, other); err != nil {
							t.Error(err)
						}
					})
					if err := <-leader; err != nil || time.Since(began) != 0 {
						t.Errorf("the commit returned %v after %v, want nil at once", err, time.Since(began))
					}
					wg.Wait()
				})
			})
		}
	}
}

// gatherTwoOfThree teaches s to expect three clients, and has two of them enqueue. The first commits and waits for the group.
func gatherTwoOfThree(t *testing.T, s *storage.Store) (first <-chan error, second *storage.Session) {
	sessions := []*storage.Session{s.NewSession(), s.NewSession(), s.NewSession()}
	var wg sync.WaitGroup
	until := time.Now().Add(40 * simulatedFsync)
	for i, c := range sessions {
		wg.Go(func() {
			for time.Now().Before(until) {
				time.Sleep(time.Duration(i+1) * 10 * time.Microsecond)
				enqueueAndCommit(t, c)
			}
		})
	}
	wg.Wait()
	for _, c := range sessions[:2] {
		if _, err := c.Enqueue([]byte("jobs"), storage.PutRequest{Body: []byte("x")}); err != nil {
			t.Fatal(err)
		}
	}
	result := make(chan error, 1)
	go func() { result <- sessions[0].Commit() }()
	synctest.Wait()
	if !storage.Gathering(s) {
		t.Fatal("the round does not wait for the third client")
	}
	return result, sessions[1]
}

func TestAMissingClientCostsOneRoundOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := openOnCloudDisk(t, storage.Options{})
		first, second := gatherTwoOfThree(t, s)
		began := time.Now()
		if err := <-first; err != nil || time.Since(began) != 2*simulatedFsync {
			t.Errorf("the commit returned %v after %v, want nil after two rounds", err, time.Since(began))
		}
		enqueueAndCommit(t, second) // the other one of the two is expected once more
		began = time.Now()
		enqueueAndCommit(t, second)
		if took := time.Since(began); took != simulatedFsync {
			t.Errorf("the last client's enqueue took %v, want one round", took)
		}
	})
}

// In a cluster, a read behind the session's own enqueue waits for a round. Its caller must learn of that first: a dispatcher would
// otherwise hold up its other clients, even those that the round waits for.
func TestReadBehindOwnEnqueueAnnouncesItsRound(t *testing.T) {
	for kind, open := range roundKinds {
		for name, read := range map[string]func(*storage.Session) (storage.Delivery, bool, error){
			"Reserve": func(c *storage.Session) (storage.Delivery, bool, error) {
				return c.Reserve(q, storage.ReserveOptions{})
			},
			"Peek": func(c *storage.Session) (storage.Delivery, bool, error) { return c.Peek(q) },
		} {
			t.Run(kind+" "+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s, _ := open(t)
					c := s.NewSession()
					defer c.Close()
					_, err := c.Enqueue(q, storage.PutRequest{Body: []byte("x")})
					noErrors(t, err)
					began, announced := time.Now(), false
					c.OnWait = func() { announced = announced || time.Since(began) == 0 }
					if _, ok, err := read(c); !ok || err != nil {
						t.Fatalf("found a message: %v, %v", ok, err)
					}
					if took := time.Since(began); announced != (took > 0) {
						t.Errorf("the read took %v; OnWait was called first: %v", took, announced)
					}
				})
			})
		}
	}
}

// The commit time is meant to show a slow disk, so it excludes the wait for the group.
func TestCommitTimeExcludesTheWaitForAGroup(t *testing.T) {
	for kind, open := range roundKinds {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, _ := open(t)
				first, _ := gatherTwoOfThree(t, s)
				before := s.Stats().Commit.Sum
				noErrors(t, <-first)
				if took := s.Stats().Commit.Sum - before; math.Abs(took-simulatedFsync.Seconds()) > 1e-6 {
					t.Errorf("the commit counts as %v s, want one round", took)
				}
			})
		})
	}
}
