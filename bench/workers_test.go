package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"testing"
	"time"

	"qserver/bench/client"
	"qserver/internal/testsupport/testmode"
)

// BenchmarkTargetNodeWorker compares the Node.js worker with BullMQ, and fails for each missed target.
func BenchmarkTargetNodeWorker(b *testing.B) {
	testmode.NeedProgram(b, "redis-server")
	testmode.NeedProgram(b, "npm")
	b.Chdir("..")

	for _, latency := range []string{"0s", "1ms"} {
		for _, target := range []struct {
			concurrency     int
			minRate, maxCPU ratio // to BullMQ's; a maxCPU of 0 means no target
		}{
			{1, 0.95, 0}, // Both need one round trip per job, so this allows for noise around 1.
			{10, 1.4, 0},
			{100, 2.5, 0.6},
		} {
			b.Run(fmt.Sprintf("latency=%s/concurrency=%d", latency, target.concurrency), func(b *testing.B) {
				rates, cpu := compareWithBullMQ(b, latency, target.concurrency)
				b.Logf("ratios to BullMQ: rate %v, CPU time per job %v", rates, cpu)

				if rates.Median < target.minRate {
					b.Errorf("the rate is %v of BullMQ's, want at least %v", rates.Median, target.minRate)
				}
				if target.maxCPU > 0 && cpu.Median > target.maxCPU {
					b.Errorf("the CPU time is %v of BullMQ's, want at most %v", cpu.Median, target.maxCPU)
				}
			})
		}
	}
}

// compareWithBullMQ runs the scenario workers, and returns the ratios of the Node.js worker's results to BullMQ's.
func compareWithBullMQ(b *testing.B, latency string, concurrency int) (rates, cpu spread[ratio]) {
	var out bytes.Buffer
	args := []string{"workers", "-json", "-languages", "node", "-turns", "7", "-seconds", "1", "-warmup", "0.4",
		"-latency", latency, "-concurrency", fmt.Sprint(concurrency)}
	if err := run(b.Context(), args, &out, os.Stderr); err != nil {
		b.Fatal(err)
	}

	// A struct tag cannot name a column that has a comma.
	var results struct {
		Tables []struct{ Rows []map[string]json.RawMessage }
	}
	if err := json.Unmarshal(out.Bytes(), &results); err != nil {
		b.Fatal(err)
	}

	ratiosOf := func(column string) spread[ratio] {
		var rows [2]spread[float64] // qserver's and BullMQ's
		for i := range rows {
			if err := json.Unmarshal(results.Tables[0].Rows[i][column], &rows[i]); err != nil {
				b.Fatalf("column %q: %v", column, err)
			}
		}
		return ratios(rows[0].Turns, rows[1].Turns)
	}
	return ratiosOf("jobs per second"), ratiosOf("worker CPU time per job, µs")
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
