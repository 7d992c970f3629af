//go:build e2e

package system

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

var commandRounds = flag.Int("commands.rounds", 5, "rounds of BenchmarkTargetCommands")

// BenchmarkTargetCommands measures put, take, status and queues with large inputs.
func BenchmarkTargetCommands(b *testing.B) {
	run := func(name string, measure func(*commandBench)) {
		b.Run(name, func(b *testing.B) {
			server := harness.StartNode(b, append([]string{"-sync", "never", "-admin", harness.FreeAddress(b)}, defaultSizes...)...)
			measure(&commandBench{B: b, server: server, conn: server.Connect(b), samples: map[string][]float64{}})
		})
	}
	run("take-large", (*commandBench).takeLarge)
	run("take-file", (*commandBench).takeIntoFile)
	run("put-lines", (*commandBench).putLines)
	run("status", (*commandBench).status)
}

// commandBench collects the figures of one server, over several rounds.
type commandBench struct {
	*testing.B
	server  *harness.Process
	conn    *harness.Conn
	samples map[string][]float64 // by unit
}

var commandJob = strings.Repeat("x", 100)

func (b *commandBench) takeLarge() {
	const mib = 60
	body := strings.Repeat("<p>é\n", mib<<20/6)
	for range *commandRounds {
		b.command(body, "put", "q")
		cost := b.command("", "take", "q", "-raw")
		b.add("take-MiB", cost.mib)
		b.add("take-CPU-s", cost.cpu)

		b.command(commandJob, "put", "q")
		small := b.command("", "take", "q", "-raw")
		b.add("added-memory/body", (cost.mib-small.mib)/mib)
	}
	b.report("added-memory/body", 1.5)
}

func (b *commandBench) takeIntoFile() {
	const jobs = 30_000
	for range *commandRounds {
		b.set(jobs, func(int) string { return "q" })
		floor := b.serverCPU(func() {
			for range jobs / 1000 {
				var taken struct{ Messages []struct{ Receipt uint64 } }
				json.Unmarshal(b.post("take", "application/json", `{"count":1000}`), &taken)

				var ack apitypes.AckRequest
				for _, message := range taken.Messages {
					ack.Receipts = append(ack.Receipts, message.Receipt)
				}
				request, _ := json.Marshal(ack)
				b.post("ack", "application/json", string(request))
			}
		})

		b.set(jobs, func(int) string { return "q" })
		var client float64
		server := b.serverCPU(func() { client = b.command("", "take", "q", "-n", strconv.Itoa(jobs)).cpu })
		if left, err := b.conn.Count("q"); left != 0 || err != nil {
			b.Fatalf("%d jobs are left (%v), want none", left, err)
		}

		b.add("HTTP-server-µs/job", floor*1e6/jobs)
		b.add("take-both-µs/job", (client+server)*1e6/jobs)
		b.add("take/HTTP", (client+server)/floor)
	}
	b.report("take/HTTP", 3)
}

func (b *commandBench) putLines() {
	const jobs = 100_000
	lines := strings.Repeat(commandJob+"\n", jobs)
	objects := strings.Repeat(`{"body":"`+commandJob+`"}`+"\n", jobs)
	measure := func(unit string, enqueue func()) float64 {
		seconds := b.serverCPU(enqueue)
		b.add(unit, seconds*1e6/jobs)
		b.server.MustRun(b, "purge", "q", "-yes")
		return seconds
	}

	for range *commandRounds {
		floor := measure("sets-µs/job", func() { b.set(jobs, func(int) string { return "q" }) })
		put := measure("put-µs/job", func() { b.command(lines, "put", "q", "-lines") })
		text := measure("HTTP-µs/job", func() { b.post("messages", "application/x-ndjson", objects) })
		b.add("put/sets", put/floor)
		b.add("HTTP/sets", text/floor)
	}
	b.report("put/sets", 2)
}

func (b *commandBench) status() {
	b.set(100_000, func(i int) string { return "queue-" + strconv.Itoa(i) })
	measure := func(args ...string) {
		cost := b.command("", args...)
		b.add(strings.Join(args, "")+"-s", cost.seconds)
		b.add(strings.Join(args, "")+"-MiB", cost.mib)
	}

	for range *commandRounds {
		measure("status")
	}
	measure("status", "-json")
	measure("queues")
	b.report("status-s", 0.5)
}

func (b *commandBench) add(unit string, value float64) {
	b.samples[unit] = append(b.samples[unit], value)
}

// report prints the median of each figure, and fails if that of target exceeds limit.
func (b *commandBench) report(target string, limit float64) {
	medians := make(map[string]float64)
	for unit, values := range b.samples {
		medians[unit] = slices.Sorted(slices.Values(values))[len(values)/2]
		b.ReportMetric(medians[unit], unit)
	}
	b.ReportMetric(0, "ns/op")

	if medians[target] > limit {
		b.Errorf("%s exceeds %v: %v", target, limit, medians)
	}
}

// set enqueues a multiple of 1,000 jobs, with pipelined sets.
func (b *commandBench) set(jobs int, queue func(i int) string) {
	const batch = 1000
	for first := 0; first < jobs; first += batch {
		var sets bytes.Buffer
		for i := range batch {
			fmt.Fprintf(&sets, "set %s 0 0 %d\r\n%s\r\n", queue(first+i), len(commandJob), commandJob)
		}
		if _, err := sets.WriteTo(b.conn); err != nil || !gotLines(b.B, b.conn, "STORED", batch) {
			b.Fatal("the backlog is incomplete: ", err)
		}
	}
}

// post sends a request to an endpoint of the queue q, and returns the response.
func (b *commandBench) post(endpoint, contentType, body string) []byte {
	response, err := b.server.HTTPClient().Post(b.server.URL("/api/v1/queues/q/"+endpoint), contentType, strings.NewReader(body))
	if err != nil {
		b.Fatal(err)
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != 200 {
		b.Fatalf("%s: got %s, %.200s, %v", endpoint, response.Status, text, err)
	}
	return text
}

// serverCPU returns the seconds of CPU time that the server uses while load runs.
func (b *commandBench) serverCPU(load func()) float64 {
	reader := dedupRun{t: b.B}
	before := reader.cpuSeconds(b.server)
	load()
	return reader.cpuSeconds(b.server) - before
}

// commandUsage is a command's duration, its CPU time in seconds, and its peak of anonymous memory.
type commandUsage struct{ seconds, cpu, mib float64 }

// command runs a subcommand, with a file as its standard output.
func (b *commandBench) command(stdin string, args ...string) commandUsage {
	output, err := os.Create(filepath.Join(b.TempDir(), "output"))
	if err != nil {
		b.Fatal(err)
	}
	defer os.Remove(output.Name())
	defer output.Close()

	var stderr strings.Builder
	cmd := exec.Command(harness.Binary(b), args...)
	cmd.Env = append(harness.Environ(), b.server.Env()...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(stdin), output, &stderr

	start := time.Now()
	if err := cmd.Start(); err != nil {
		b.Fatal(err)
	}
	peak := peakMemory(&harness.Process{Pid: cmd.Process.Pid, Cmd: cmd})
	err = cmd.Wait()
	took := time.Since(start)
	mib := peak()
	if err != nil {
		b.Fatalf("%q: %v: %s", args, err, &stderr)
	}

	cpu := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	return commandUsage{seconds: took.Seconds(), cpu: cpu.Seconds(), mib: mib}
}
