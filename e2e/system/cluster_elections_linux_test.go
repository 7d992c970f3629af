//go:build e2e

package system

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// Adding or removing the spare processor pauses a node. That must cause no elections, even while disks stall. The control sets the
// GOMAXPROCS variable, which turns the spare off.
func BenchmarkTargetClusterElections(b *testing.B) {
	testmode.NeedProgram(b, "strace")
	cores := runtime.GOMAXPROCS(0)
	if cores == 1 {
		b.Skip("a single core gets no spare processor")
	}
	for b.Loop() {
		control := electionsUnderChangingLoad(b, strconv.Itoa(cores))
		spare := electionsUnderChangingLoad(b, "")
		b.ReportMetric(float64(control), "control-elections")
		b.ReportMetric(float64(spare), "elections")
		if spare > control {
			b.Errorf("%d elections with the spare processor, %d without", spare, control)
		}
	}
}

// electionsUnderChangingLoad runs a cluster with this value of the GOMAXPROCS variable, and counts the elections won after its start.
func electionsUnderChangingLoad(b *testing.B, maxProcs string) int {
	c := newMembers(b, append(hasty, "-ulim", "64MiB")...)
	var traces []string
	for range 3 {
		m := c.add(harness.FreeAddress(b), harness.FreeAddress(b), harness.FreeAddress(b), nil)
		trace := filepath.Join(b.TempDir(), "trace")
		traces = append(traces, trace)
		env := []string{"env", "GOMAXPROCS=" + maxProcs, "GODEBUG=schedtrace=100"}
		m.Program = slices.Concat(env, stallingDisk(trace), m.Program)
	}
	c.startAll()
	before := c.electionsWon()
	var jobs int64
	for range 4 {
		jobs += c.runJobs(3, 3*time.Millisecond, 3*time.Second) // light
		jobs += c.runJobs(64, 0, 2*time.Second)                 // heavy
		time.Sleep(1600 * time.Millisecond)                     // idle for long enough to lose the spare
	}
	c.healthy()
	elections := c.electionsWon() - before

	var changes, stalls []int
	for i, m := range c.list {
		m.Kill()
		trace, err := os.ReadFile(traces[i])
		if err != nil {
			b.Fatal(err)
		}
		stalls = append(stalls, strings.Count(string(trace), "(DELAYED)"))
		changes = append(changes, m.processorChanges())
	}
	b.Logf("GOMAXPROCS=%q: %d elections, %d jobs; by node, %v stalls and %v changes of GOMAXPROCS", maxProcs, elections, jobs, stalls, changes)
	if jobs == 0 || slices.Min(stalls) == 0 {
		b.Error("want finished jobs, and a stall on each node")
	}
	if changed := slices.Max(changes) > 0; changed != (maxProcs == "") {
		b.Error("GOMAXPROCS must change if and only if the variable is empty")
	}
	return elections
}

// stallingDisk returns a wrapper that delays one in 1,000 of each thread's fsyncs by 750 ms, and logs to the file trace.
// It also traces sigaltstack, because strace stops a new thread at every system call until the thread makes a traced one.
func stallingDisk(trace string) []string {
	return []string{"strace", "-D", "-f", "-qq", "--seccomp-bpf", "-o", trace, "-e", "trace=fdatasync,fsync,sigaltstack",
		"-e", "inject=fdatasync,fsync:delay_exit=750000:when=300+1000"}
}

func (c *members) electionsWon() (n int) {
	for _, m := range c.list {
		n += strings.Count(m.printed(), "this server leads the cluster") // not leads: the scheduler's trace can precede it on a line
	}
	return n
}

var tracedProcessors = regexp.MustCompile(`gomaxprocs=\d+`)

// processorChanges counts the changes of GOMAXPROCS in the output of GODEBUG=schedtrace.
func (m *member) processorChanges() int {
	samples := tracedProcessors.FindAllString(m.printed(), -1)
	return len(slices.Compact(samples)) - 1
}

// runJobs has each client run one job after another, with a rest between them. It returns the number of finished jobs.
func (c *members) runJobs(clients int, rest, duration time.Duration) int64 {
	end := time.Now().Add(duration)
	var finished atomic.Int64
	var all sync.WaitGroup
	for i := range clients {
		client := c.client(uint64(i))
		all.Go(func() {
			for time.Now().Before(end) {
				if !client.connect() {
					continue
				}
				if err := client.runJob(fmt.Sprint("jobs", i)); err != nil {
					client.hangUp(err)
					continue
				}
				finished.Add(1)
				time.Sleep(rest)
			}
			if client.Conn != nil {
				client.hangUp(nil)
			}
		})
	}
	all.Wait()
	return finished.Load()
}

// runJob enqueues, reserves and acks a job.
func (c *clusterClient) runJob(queue string) error {
	if err := c.expect("STORED", "set "+queue+" 0 0 1\r\nx\r\n"); err != nil {
		return err
	}
	if err := c.reserveOne(queue); err != nil {
		return err
	}
	return c.expect("DELETED", "delete "+queue+"\r\n")
}
