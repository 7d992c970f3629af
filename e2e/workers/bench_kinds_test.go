//go:build e2e

package workers

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// BenchmarkTargetKinds compares the rate of no-op jobs through a router with that of a handler that decodes the same JSON
// itself. That handler's bodies have another name for the field kind, so the server's cost of a class counts too.
//
// For each line "typed" or "untyped" of its input, a program enqueues a backlog, drains it, and prints the jobs a second.
func BenchmarkTargetKinds(b *testing.B) {
	const target = 0.9
	server := harness.StartProgram(b, harness.Binary(b), "-sync", "never")
	dir := b.TempDir()
	if err := goInstall(harness.Package(b, "go"), "testdata/bench/kinds", dir); err != nil {
		b.Fatal(err)
	}

	fmt.Println("\n| worker | rounds | untyped, jobs/s | typed, jobs/s | ratio |\n| --- | ---: | ---: | ---: | ---: |")
	for _, program := range []struct {
		language string
		cmd      *exec.Cmd
	}{{"Go", exec.Command(filepath.Join(dir, "app"))}, {"Node.js", nodeCommand(b, "node", "bench-kinds.mjs")}} {
		program.cmd.Env = append(harness.Environ(), "QSERVER_URL="+server.Addr)
		rates, ratios := kindRounds(b, program.cmd)
		fmt.Printf("| %s | %d | %s | %s | %s |\n", program.language, len(ratios),
			benchSpread(rates["untyped"], 0), benchSpread(rates["typed"], 0), benchSpread(ratios, 2))
		if got := benchMedian(ratios); got < target {
			b.Errorf("%s: typed jobs run at %.2f times the rate, want at least %v", program.language, got, target)
		}
	}
}

// kindRounds runs a program's two modes in alternating order for 20 seconds, after one round that warms it up.
func kindRounds(b *testing.B, cmd *exec.Cmd) (rates map[string][]float64, ratios []float64) {
	cmd.Stderr = os.Stderr
	input, inputErr := cmd.StdinPipe()
	output, outputErr := cmd.StdoutPipe()
	if err := errors.Join(inputErr, outputErr, cmd.Start()); err != nil {
		b.Fatal(err)
	}
	defer cmd.Wait()
	defer cmd.Process.Kill()

	order := []string{"untyped", "typed"}
	round := func() map[string]float64 {
		slices.Reverse(order)
		result := map[string]float64{}
		for _, mode := range order {
			fmt.Fprintln(input, mode)
			var rate float64
			if _, err := fmt.Fscanln(output, &rate); err != nil {
				b.Fatalf("%s, %s: got %v, want a rate", cmd, mode, err)
			}
			result[mode] = rate
		}
		return result
	}

	round()
	rates = map[string][]float64{}
	for began := time.Now(); time.Since(began) < 20*time.Second; {
		result := round()
		for mode, rate := range result {
			rates[mode] = append(rates[mode], rate)
		}
		ratios = append(ratios, result["typed"]/result["untyped"])
	}
	return rates, ratios
}
