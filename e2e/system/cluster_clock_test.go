//go:build e2e

package system

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// flakyCommand fails the first attempt of every ninth job, which is a tenth of all attempts. The jobs after number 600 wait for the file
// $1/open, so that some are running and many are waiting during the failover.
const flakyCommand = `read -r job
while [ "$job" -gt 600 ] && [ ! -e "$1/open" ]; do sleep 0.1; done
[ $((job % 9)) -ne 0 ] || [ "$QSERVER_JOB_ATTEMPT" -gt 1 ] || exit 1
echo "$job" >>"$1/finished"`

// TestPipelineWithWrongClock feeds jobs from tail -f through put -lines to qserver work, on a cluster in which one clock is two hours
// ahead. The worker is restarted, the leader is killed while put is feeding, and the node with the wrong clock leads.
func TestPipelineWithWrongClock(t *testing.T) {
	t.Parallel()
	const jobs = 1000
	c := newMembers(t, calm...)
	var hosts []string
	for range 3 {
		m := c.add(harness.FreeAddress(t), harness.FreeAddress(t), harness.FreeAddress(t), nil)
		hosts = append(hosts, m.Addr)
	}
	ahead := c.list[2]
	ahead.Program = []string{harness.BinaryTwoHoursAhead(t)}
	c.startAll()
	ahead.awaitClockProblem()
	harness.Eventually(t, "a node with a good clock leads", func() bool { return c.leader() != ahead })
	ahead.qserver("set", "jobs", "ttl=1h", "backoff=none")

	dir := t.TempDir()
	startWorker := func() *harness.Process {
		cmd := exec.Command(harness.Binary(t), "work", "jobs", "-url", "qserver://"+strings.Join(hosts, ","),
			"-concurrency", "4", "-lease", "5s", "-newline", "--", "sh", "-c", flakyCommand, "sh", dir)
		cmd.Env = harness.Environ()
		return harness.Spawn(t, cmd)
	}
	awaitFinished := func(want int) {
		harness.Await(t, "jobs finish", func() error {
			text, _ := os.ReadFile(filepath.Join(dir, "finished"))
			finished := strings.Fields(string(text))
			slices.Sort(finished)
			if got := len(slices.Compact(finished)); got < want {
				return fmt.Errorf("%d have, want %d", got, want)
			}
			return nil
		})
	}
	feed := startTailFeed(t, ahead.admin)
	worker := startWorker()
	feed.append(1, 500)
	awaitFinished(100)
	worker.Stop()
	worker = startWorker()
	feed.append(501, 700)
	awaitFinished(500) // not 600: retries can wait behind the blocked jobs

	terms := func() int { return len(ledIn.FindAllString(ahead.Output(), -1)) }
	before := terms()
	leader := c.leader()
	feed.append(701, 850)
	leader.Kill()
	feed.append(851, jobs)
	c.leader()
	harness.Eventually(t, "put stores all jobs, or fails", func() bool {
		var q apitypes.Counts
		return !feed.put.Running() || ahead.GetJSON("/api/v1/queues/jobs", &q) == nil && q.EnqueuedTotal == jobs
	})
	mayRepeat := feed.finish()
	harness.Eventually(t, "the node with the wrong clock has led", func() bool {
		if terms() == before {
			_, _ = harness.Run(t, "cluster", "lead", ahead.name, "-admin", ahead.admin) // fails if it hands leadership back at once
		}
		return terms() > before
	})
	if err := os.WriteFile(filepath.Join(dir, "open"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	awaitFinished(jobs)
	harness.Await(t, "the queue is empty, and nothing has expired", func() error {
		var q apitypes.Counts
		if err := ahead.GetJSON("/api/v1/queues/jobs", &q); err != nil {
			return err
		}
		if q.AckedTotal != q.EnqueuedTotal || int(q.EnqueuedTotal) > jobs+mayRepeat || q.ExpiredTotal != 0 {
			return fmt.Errorf("queue jobs: got %+v, want at most %d enqueued, all acked and none expired", q, jobs+mayRepeat)
		}
		return nil
	})
	worker.Stop()
	ahead.awaitClockProblem()
}

// awaitClockProblem waits until the summary, which the dashboard shows, names this node's clock and no other.
func (m *member) awaitClockProblem() {
	m.T.Helper()
	m.c.await("the summary names the wrong clock", func() error {
		var summary struct{ Problems []apitypes.Problem }
		if err := m.GetJSON("/api/v1/summary", &summary); err != nil {
			return err
		}
		clocks := slices.DeleteFunc(summary.Problems, func(p apitypes.Problem) bool { return p.Kind != apitypes.ProblemClock })
		if len(clocks) != 1 || clocks[0].Server != m.name || !strings.Contains(clocks[0].Text, "ahead of the majority") {
			return fmt.Errorf("clock problems: got %+v, want only that %s is ahead of the majority", clocks, m.name)
		}
		return nil
	})
}

// tailFeed is the pipeline tail -f FILE | qserver put jobs -lines.
type tailFeed struct {
	t         *testing.T
	admin     string
	file      *os.File
	tail, put *harness.Process
}

func startTailFeed(t *testing.T, admin string) *tailFeed {
	file, err := os.Create(filepath.Join(t.TempDir(), "jobs"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { file.Close() })
	f := &tailFeed{t: t, admin: admin, file: file}
	f.start("-n +1 -f")
	return f
}

func (f *tailFeed) start(tailFlags string) {
	r, w, err := os.Pipe()
	if err != nil {
		f.t.Fatal(err)
	}
	defer r.Close()
	defer w.Close()
	tail := exec.Command("sh", "-c", "exec tail "+tailFlags+` "$0" >&3`, f.file.Name()) // Spawn collects standard output
	tail.ExtraFiles = []*os.File{w}
	put := exec.Command(harness.Binary(f.t), "put", "jobs", "-lines", "-admin", f.admin)
	put.Env = harness.Environ()
	put.Stdin = r
	f.tail = harness.Spawn(f.t, tail)
	f.put = harness.Spawn(f.t, put)
}

var (
	resumeLine   = regexp.MustCompile(`to resume at line (\d+)`)
	unknownLines = regexp.MustCompile(`lines (\d+) to (\d+) may or may not`)
)

// finish ends the input. Whenever put fails, it resumes as docs/commands.md says. It returns how many lines that may have repeated.
func (f *tailFeed) finish() (mayRepeat int) {
	number := func(digits string) int {
		n, _ := strconv.Atoi(digits)
		return n
	}
	f.tail.Kill()
	first := 1
	harness.Eventually(f.t, "put confirms every line", func() bool {
		if f.put.Running() {
			return false
		}
		if f.put.Cmd.ProcessState.Success() {
			return true
		}
		f.put.WantExit(69)
		output := f.put.Output()
		f.t.Log(output)
		if m := unknownLines.FindStringSubmatch(output); m != nil {
			mayRepeat += number(m[2]) - number(m[1]) + 1
		}
		if m := resumeLine.FindStringSubmatch(output); m != nil {
			first += number(m[1]) - 1
		}
		f.start(fmt.Sprintf("-n +%d", first))
		return false
	})
	return mayRepeat
}

// append adds a line for each number from first to last.
func (f *tailFeed) append(first, last int) {
	for job := first; job <= last; job++ {
		if _, err := fmt.Fprintln(f.file, job); err != nil {
			f.t.Fatal(err)
		}
	}
}
