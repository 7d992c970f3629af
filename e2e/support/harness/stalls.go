package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

const stallInterval = 100 * time.Millisecond // between samples

// Stalls measures how long the machine keeps processes from running. Time that a process spends asleep or computing is
// no stall, so a slow or hanging program produces none.
type Stalls struct {
	mu      sync.Mutex // guards all fields
	pids    []int
	sampled time.Time
	threads map[string]threadWait // by directory in /proc
	longest time.Duration
	victim  string
}

// threadWait holds how long a thread has waited for a CPU, in total and during its current stall.
type threadWait struct{ total, stall time.Duration }

// WatchStalls records the longest stall, a time in which a thread is ready to run but gets no CPU, until the test ends.
// A test uses the result to tell an overloaded machine from a slow program.
//
// It watches the test process and, on Linux, these processes and their descendants. Call it after the programs have
// booted, because a boot on a busy machine is one long stall.
func WatchStalls(t testing.TB, processes ...*Process) *Stalls {
	stalls := &Stalls{threads: map[string]threadWait{}}
	for _, process := range processes {
		stalls.pids = append(stalls.pids, process.Pid)
	}
	stalls.sample()

	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() {
		for {
			select {
			case <-t.Context().Done():
				return
			case <-time.After(stallInterval):
				stalls.sample()
			}
		}
	})

	return stalls
}

// Longest returns the longest stall so far.
func (s *Stalls) Longest() time.Duration {
	s.sample()

	s.mu.Lock()
	defer s.mu.Unlock()
	return s.longest
}

// Over describes the longest stall so far if it exceeded the margin, and otherwise returns "".
func (s *Stalls) Over(margin time.Duration) string {
	if s.Longest() <= margin {
		return ""
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	longest := s.longest.Round(time.Millisecond)
	return fmt.Sprintf("%s stalled for %v, beyond the margin of %v", s.victim, longest, margin)
}

// sample locks s.mu and updates the longest stall. A late sample counts as a stall of the test process.
func (s *Stalls) sample() {
	s.mu.Lock()
	defer s.mu.Unlock()

	isFirstSample := s.sampled.IsZero()
	now := time.Now()
	elapsed := now.Sub(s.sampled)
	if !isFirstSample {
		s.record("the test process", elapsed-stallInterval)
	}

	for _, pid := range s.pids {
		eachThread(strconv.Itoa(pid), func(dir string, waited time.Duration) {
			if isFirstSample {
				s.threads[dir] = threadWait{total: waited} // earlier waits do not count
			}
			s.observe(dir, waited, elapsed)
		})
	}

	s.sampled = now
}

// observe extends or ends a thread's stall, given its total wait for a CPU. A stall lasts while the thread waits for
// most of each interval, so the short waits of a thread that wakes often do not add up. The caller must hold s.mu.
func (s *Stalls) observe(thread string, total, interval time.Duration) {
	last := s.threads[thread]
	next := threadWait{total: total}
	if waited := total - last.total; waited >= interval/2 {
		next.stall = last.stall + waited
	}

	s.threads[thread] = next
	s.record(thread, next.stall)
}

// record keeps the stall if it is the longest so far. The caller must hold s.mu.
func (s *Stalls) record(victim string, stall time.Duration) {
	if stall > s.longest {
		s.longest = stall
		s.victim = victim
	}
}

// eachThread reports how long each thread of a process and its descendants has waited for a CPU.
func eachThread(pid string, visit func(dir string, waited time.Duration)) {
	dirs, _ := filepath.Glob("/proc/" + pid + "/task/*")
	for _, dir := range dirs {
		// schedstat starts with the nanoseconds that the thread has run, and those that it has waited.
		var ran, waited time.Duration
		stat, _ := os.ReadFile(dir + "/schedstat") // the thread may have ended
		if _, err := fmt.Sscan(string(stat), &ran, &waited); err == nil {
			visit(dir, waited)
		}

		children, _ := os.ReadFile(dir + "/children")
		for child := range strings.FieldsSeq(string(children)) {
			eachThread(child, visit)
		}
	}
}
