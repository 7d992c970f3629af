package main

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"qserver/bench/client"
	"qserver/e2e/support/testmode"
)

var workersSection = flag.String("workers.section", "",
	"`name` of the section of "+resultFiles+" that BenchmarkTargetNodeWorker replaces with its tables")

// workerTable is a table of the scenario workers in JSON. A struct tag cannot name a column that has a comma.
type workerTable struct {
	Name string
	Rows []map[string]json.RawMessage
}

// BenchmarkTargetNodeWorker compares the Node.js worker with BullMQ, and fails for each missed target.
func BenchmarkTargetNodeWorker(b *testing.B) {
	testmode.NeedProgram(b, "redis-server")
	testmode.NeedProgram(b, "npm")
	b.Chdir("..")

	targets := []struct {
		concurrency     int
		minRate, maxCPU ratio // to BullMQ's; a maxCPU of 0 means no target
	}{
		{1, 0.95, 0}, // Both need one round trip per job, so this allows for noise around 1.
		{10, 1.4, 0},
		{100, 2.5, 0.6},
	}
	var concurrencies []string
	for _, target := range targets {
		concurrencies = append(concurrencies, strconv.Itoa(target.concurrency))
	}

	for _, table := range measureNodeWorkers(b, strings.Join(concurrencies, ",")) {
		for i, target := range targets {
			name := fmt.Sprintf("%s, concurrency %d", table.Name, target.concurrency)
			rates := table.ratiosToBullMQ(b, i, "jobs per second")
			cpu := table.ratiosToBullMQ(b, i, "worker CPU time per job, µs")
			b.Logf("%s: ratios to BullMQ: rate %v, CPU time per job %v", name, rates, cpu)

			if rates.Median < target.minRate {
				b.Errorf("%s: the rate is %v of BullMQ's, want at least %v", name, rates.Median, target.minRate)
			}
			if target.maxCPU > 0 && cpu.Median > target.maxCPU {
				b.Errorf("%s: the CPU time is %v of BullMQ's, want at most %v", name, cpu.Median, target.maxCPU)
			}
		}
	}
}

// measureNodeWorkers runs the scenario workers, and returns a table for each latency.
func measureNodeWorkers(b *testing.B, concurrencies string) []workerTable {
	args := []string{"workers", "-json", "-languages", "node", "-turns", "7", "-seconds", "1", "-warmup", "0.4",
		"-latency", "0s,1ms", "-concurrency", concurrencies}
	if *workersSection != "" {
		args = append(args, "-markdown", resultFiles, "-section", *workersSection)
	}

	var out bytes.Buffer
	if err := run(b.Context(), args, &out, os.Stderr); err != nil {
		b.Fatal(err)
	}

	var results struct{ Tables []workerTable }
	if err := json.Unmarshal(out.Bytes(), &results); err != nil {
		b.Fatal(err)
	}
	return results.Tables
}

// ratiosToBullMQ compares a column in the nth pair of rows, which has qserver's results and then BullMQ's.
func (t workerTable) ratiosToBullMQ(b *testing.B, n int, column string) spread[ratio] {
	var pair [2]spread[float64]
	for i := range pair {
		if err := json.Unmarshal(t.Rows[2*n+i][column], &pair[i]); err != nil {
			b.Fatalf("column %q: %v", column, err)
		}
	}
	return ratios(pair[0].Turns, pair[1].Turns)
}

func TestWorkersAreVerified(t *testing.T) {
	enqueued := []string{"a", "b"}
	for _, tt := range []struct {
		ran   []string
		left  int
		valid bool
	}{
		{[]string{"b", "a"}, 0, true},
		{[]string{"a", "b"}, 1, false},
		{[]string{"a"}, 0, false},
		{[]string{"a", "a"}, 0, false},
		{[]string{"a", "b", "b"}, 0, false},
	} {
		err := driverResult{Bodies: tt.ran, Left: tt.left}.verify(enqueued)
		if (err == nil) != tt.valid {
			t.Errorf("%q of %q ran, and %d are left: got %v, want valid = %v", tt.ran, enqueued, tt.left, err, tt.valid)
		}
	}
}

func TestSlowLinkDelaysARoundTrip(t *testing.T) {
	const delay = 40 * time.Millisecond
	link, err := startSlowLink(t.Context(), startFake(t, nil), delay)
	if err != nil {
		t.Fatal(err)
	}
	c, err := client.Dial(t.Context(), "queue", link.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	began := time.Now()
	err = c.Set([]byte("q"), 0, newMessage(200).bodyOf(0))
	if took := time.Since(began); err != nil || took < delay/2 {
		t.Errorf("a set with a delay of %v: got %v after %v, want success after at least %v", delay, err, took, delay/2)
	}
}
