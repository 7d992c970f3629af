package harness

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// recorder is a test that collects its errors.
type recorder struct {
	testing.TB
	errors string
}

func (r *recorder) Name() string                      { return "TestX/y" }
func (r *recorder) Failed() bool                      { return r.errors != "" }
func (r *recorder) Errorf(format string, args ...any) { r.errors += fmt.Sprintf(format, args...) }

func TestRetryIfStarved(t *testing.T) {
	broken, starved := &Miss{Failure: "ran again"}, &Miss{"ran\nagain", "an election"}
	const retry = `RETRY: TestX/y: an election: "ran\nagain"` + "\n"
	for name, tt := range map[string]struct {
		failedBefore bool
		tries        []*Miss
		wantError    string
	}{
		"pass":                      {tries: []*Miss{nil}},
		"no evidence":               {tries: []*Miss{broken}, wantError: "ran again"},
		"starved once":              {tries: []*Miss{starved, nil}},
		"evidence is not inherited": {tries: []*Miss{starved, broken}, wantError: "ran again"},
		"always starved":            {tries: []*Miss{starved, starved, starved}, wantError: "an election"},
		"another failure":           {failedBefore: true, tries: []*Miss{starved}, wantError: "an election"},
	} {
		t.Run(name, func(t *testing.T) {
			r := &recorder{TB: t}
			if tt.failedBefore {
				r.Errorf("lost a job")
			}
			var out strings.Builder
			var scales []int
			retryIfStarved(r, &out, func(scale int) *Miss {
				scales = append(scales, scale)
				return tt.tries[len(scales)-1]
			})
			if want := []int{1, 3, 9}[:len(tt.tries)]; !slices.Equal(scales, want) {
				t.Errorf("tried the scales %v, want %v", scales, want)
			}
			if want := strings.Repeat(retry, len(tt.tries)-1); out.String() != want {
				t.Errorf("printed %q, want %q", &out, want)
			}
			if r.Failed() != (tt.wantError != "") || !strings.Contains(r.errors, tt.wantError) {
				t.Errorf("failed with %q, want %q", r.errors, tt.wantError)
			}
		})
	}
}

func TestStallsOfAThread(t *testing.T) {
	for name, tt := range map[string]struct {
		waits []time.Duration // in each interval of 100
		want  time.Duration
	}{
		"short waits do not add up": {[]time.Duration{40, 40, 40, 40}, 0},
		"one long wait":             {[]time.Duration{0, 0, 290, 0}, 290},
		"little progress":           {[]time.Duration{90, 80, 90, 0}, 260},
		"separate stalls":           {[]time.Duration{90, 80, 10, 90}, 170},
	} {
		s := &Stalls{threads: map[string]threadWait{}}
		var total time.Duration
		for _, wait := range tt.waits {
			total += wait
			s.observe("thread", total, 100)
		}
		if s.longest != tt.want {
			t.Errorf("%s: got a stall of %d, want %d", name, s.longest, tt.want)
		}
	}
}

func TestStallsOfTheTestProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := WatchStalls(t)
		time.Sleep(time.Minute + stallInterval/2)
		if got := s.Over(0); got != "" {
			t.Errorf("on an idle machine, %s", got)
		}
		s.sampled = s.sampled.Add(-2*time.Second - stallInterval)
		if got := s.Over(time.Second); !strings.HasPrefix(got, "the test process stalled for 2s") {
			t.Errorf("got %q, want a stall of 2s", got)
		}
		if got := s.Over(3 * time.Second); got != "" {
			t.Errorf("within the margin, %s", got)
		}
	})
}

func TestStallsCoverDescendants(t *testing.T) {
	for _, file := range []string{"schedstat", "children"} {
		if _, err := os.Stat("/proc/thread-self/" + file); err != nil {
			t.Skip(err)
		}
	}
	child := Spawn(t, exec.Command("sleep", "600"))
	var threads []string
	eachThread(fmt.Sprint(os.Getpid()), func(dir string, _ time.Duration) { threads = append(threads, dir) })
	if want := fmt.Sprintf("/proc/%d/task/%[1]d", child.Pid); !slices.Contains(threads, want) {
		t.Errorf("got %v, want %s among them", threads, want)
	}
}
