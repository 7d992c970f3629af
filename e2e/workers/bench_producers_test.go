//go:build e2e

package workers

import (
	"bufio"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// BenchmarkTargetFirstEnqueue times a new client's first enqueue while the first of its three hosts works, is powered off or
// is frozen. It prints a Markdown table.
func BenchmarkTargetFirstEnqueue(b *testing.B) {
	const target = 500 // ms
	working, frozen, off := harness.StartNode(b), harness.StartNode(b), harness.FreeAddress(b)
	frozen.Suspend()
	defer frozen.Resume()
	powerOff(b, listenAt(b, off))
	fmt.Println("| package | working, ms | powered off, ms | frozen, ms |\n| --- | ---: | ---: | ---: |")
	for _, s := range subjects {
		if strings.Contains(s.name, "-") { // it uses another subject's client
			continue
		}
		var times [3][]float64
		for range *benchRounds {
			for i, first := range []string{working.Addr, off, frozen.Addr} {
				url := fmt.Sprintf("qserver://%s,%s,localhost:%s", first, working.Addr, working.Port())
				times[i] = append(times[i], timeFirstEnqueue(b, s, url).Seconds()*1000)
			}
		}
		fmt.Printf("| %s | %s | %s | %s |\n", s.name, benchSpread(times[0], 0), benchSpread(times[1], 0), benchSpread(times[2], 0))
		if got := max(benchMedian(times[1]), benchMedian(times[2])); got > target {
			b.Errorf("%s: the first enqueue took %.0f ms, want at most %d", s.name, got, target)
		}
	}
}

func timeFirstEnqueue(b *testing.B, s subject, url string) time.Duration {
	cmd := s.producer(b, url)
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		b.Fatal(err)
	}
	defer cmd.Wait()
	defer in.Close()
	responses := bufio.NewScanner(out)
	call := func(queue, want string) {
		fmt.Fprintf(in, `{"queue": %q, "bodies": [""], "bulk": false, "options": {}}`+"\n", queue)
		if responses.Scan(); !strings.HasPrefix(responses.Text(), want) {
			b.Fatalf("%s: got %q, want %s", s.name, responses.Text(), want)
		}
	}
	call("", `{"error"`) // waits for the boot; an invalid name needs no connection
	start := time.Now()
	call("jobs", `{"ids"`)
	return time.Since(start)
}
