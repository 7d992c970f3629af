package spareproc

import (
	"context"
	"os"
	"runtime"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"qserver/e2e/support/testmode"
	"qserver/internal/bulk"
)

// defaultCores returns the runtime's choice, which includes a container's CPU limit.
func defaultCores(t testing.TB) int {
	before := runtime.GOMAXPROCS(0)
	t.Cleanup(func() { runtime.GOMAXPROCS(before) })
	runtime.SetDefaultGOMAXPROCS()
	return runtime.GOMAXPROCS(0)
}

func alwaysBusy() bool { return true }

func TestOnlyALightLoadAddsAProcessor(t *testing.T) {
	n := defaultCores(t)
	spare := min(n-1, 1)
	steps := []struct {
		load      float64
		spare     int
		oneThread bool
	}{{0, 0, false}, {0.3, spare, true}, {0.85, spare, false}, {1.5, 0, false}, {0.85, 0, false}, {0.7, 0, false}, {0.7, spare, false}}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	i := -1
	run(ctx, func() float64 {
		if i >= 0 {
			if s, procs := steps[i], runtime.GOMAXPROCS(0); procs != n+s.spare || Cores() != n || OneThreadSuffices() != s.oneThread {
				t.Errorf("step %+v on %d cores: GOMAXPROCS is %d, Cores %d, OneThreadSuffices %v", s, n, procs, Cores(), OneThreadSuffices())
			}
		}
		if i++; i == len(steps) {
			cancel()
			return 0
		}
		return steps[i].load
	}, alwaysBusy)
	if got := runtime.GOMAXPROCS(0); got != n {
		t.Errorf("GOMAXPROCS is %d afterwards, want %d", got, n)
	}
}

func TestOneThreadOutlastsItsOwnSaving(t *testing.T) {
	for i, step := range []struct {
		load float64
		want bool
	}{{0.8 * minLoad, false}, {minLoad, true}, {0.8 * minLoad, true}, {0, false}} {
		if updateOneThread(recentLoad{step.load, step.load}); OneThreadSuffices() != step.want {
			t.Errorf("step %d: got %v, want %v", i, !step.want, step.want)
		}
	}
}

func TestAStandInReplacesTheSpare(t *testing.T) {
	n := defaultCores(t)
	spare := min(n-1, 1)
	steps := []struct {
		yields int32
		spare  int
	}{{yieldsToStay, spare}, {yieldsToStart, 0}, {yieldsToStay, 0}, {0, spare}}

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	i := -1
	run(ctx, func() float64 {
		if i >= 0 && (runtime.GOMAXPROCS(0) != n+steps[i].spare || !OneThreadSuffices()) {
			t.Errorf("step %d on %d cores: GOMAXPROCS is %d, OneThreadSuffices %v", i, n, runtime.GOMAXPROCS(0), OneThreadSuffices())
		}
		if i++; i == len(steps) {
			cancel()
			return 0
		}

		for range steps[i].yields {
			new(StandIn).BeforeBlocking() // a new one always yields
		}
		return 0.3
	}, alwaysBusy)
}

// Under gVisor, the spare's own CPU time looks like a light load.
func TestCPUTimeWithoutWorkAddsNoProcessor(t *testing.T) {
	n := defaultCores(t)
	periods := 0
	run(t.Context(), func() float64 {
		periods++
		if procs := runtime.GOMAXPROCS(0); procs != n || periods > idlePeriods {
			t.Fatalf("period %d: still measuring, with %d processors on %d cores", periods, procs, n)
		}
		NoteWork() // an occasional poll
		return 2 * minLoad
	}, takeWork)
}

// Changing GOMAXPROCS would pause a cluster's node until the copy ends.
func TestNoChangeDuringALargeCopy(t *testing.T) {
	n := defaultCores(t)
	defer bulk.EnablePostponeGC(bulk.EnablePostponeGC(true))
	expect := func(when string, want int) {
		t.Helper()
		if got := runtime.GOMAXPROCS(0); got != want {
			t.Errorf("%s: GOMAXPROCS is %d, want %d", when, got, want)
		}
	}
	resume := bulk.PostponeGC(0)
	addSpare()
	expect("a light load during a copy", n)
	resume()

	addSpare()
	resume = bulk.PostponeGC(0)
	periods := 0
	run(t.Context(), func() float64 {
		periods++
		expect("idle during a copy", n+1)
		if periods == idlePeriods+1 {
			resume()
		}
		return 0
	}, func() bool { return false })
	expect("idle after the copy", n)
}

func TestWorkEndsTheSleep(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for range 2 {
		go func() {
			for range minWork {
				NoteWork()
			}
		}()
		if !awaitWork(ctx) || !takeWork() {
			t.Fatal("the work went unnoticed")
		}
	}
}

func TestOperatorsSettingStays(t *testing.T) {
	t.Setenv("GOMAXPROCS", "4")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if Run(ctx); ctx.Err() != nil {
		t.Error("Run manages the processors although GOMAXPROCS is set")
	}
}

func TestBlockedThreadsAreReplaced(t *testing.T) { blockedResponse(t) }

func BenchmarkTargetBlockedThreads(b *testing.B) {
	var slowest time.Duration
	for b.Loop() {
		slowest = max(slowest, blockedResponse(b))
	}
	b.ReportMetric(slowest.Seconds()*1000, "slowest-ms")
	testmode.Target(b, "a response while all threads block", slowest, 50*time.Millisecond)
}

// blockedResponse blocks a thread on each core while the monitor is calm, and returns how long input then waits in the runtime's poller.
func blockedResponse(t testing.TB) time.Duration {
	n := defaultCores(t)
	r, w, err := os.Pipe()
	var gate [2]int
	if err != nil || unix.Pipe(gate[:]) != nil {
		t.Fatal("cannot create pipes")
	}
	defer r.Close()
	defer w.Close()
	defer unix.Close(gate[0])
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	defer unix.Close(gate[1])
	all.Go(func() { run(ctx, func() float64 { return 0.5 }, alwaysBusy) })
	time.Sleep(100 * time.Millisecond)

	var arrived sync.Mutex
	count, began := 0, time.Now()
	for range n {
		all.Go(func() {
			arrived.Lock()
			if count++; count == n {
				w.Write([]byte{1})
			}
			arrived.Unlock()
			unix.Read(gate[0], make([]byte, 1))
		})
	}
	r.SetReadDeadline(began.Add(time.Minute))
	if _, err := r.Read(make([]byte, 1)); err != nil {
		t.Error(err)
	}
	return time.Since(began)
}
