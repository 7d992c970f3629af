//go:build e2e

package workers

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// BenchmarkTargetPythonProducers compares the client's CPU time for a job: AsyncClient with redis.asyncio, and a new TLS
// connection without ca= with one that has it. It prints a Markdown table.
func BenchmarkTargetPythonProducers(b *testing.B) {
	script, err := os.ReadFile("testdata/bench/python_producers.py")
	if err != nil {
		b.Fatal(err)
	}

	dir := b.TempDir()
	ca := harness.NewAuthority(b, dir, "ca")
	cert, key := ca.Issue(b, dir, "server", 2)
	variables := copySystemCAs(b, ca)
	secure := "qservers://" + harness.StartProgram(b, harness.Binary(b), "-sync", "never", "-tls-cert", cert, "-tls-key", key).Addr
	plain := "qserver://" + harness.StartProgram(b, harness.Binary(b), "-sync", "never").Addr
	redis := "redis://" + harness.StartRedis(b, harness.FreeAddress(b), b.TempDir()).Addr

	fmt.Println("\n| enqueue | µs | compared with | µs | ratio |\n| --- | ---: | --- | ---: | ---: |")
	for _, row := range []struct {
		name, rival           string
		atOnce, url, rivalURL string
		target                float64
	}{
		{"`AsyncClient`, 50 at once", "redis.asyncio", "50", plain, redis, 0.4},
		{"`AsyncClient`, one at a time", "redis.asyncio", "1", plain, redis, 1.5},
		{"a new TLS connection without `ca=`", "with `ca=`", "0", secure, secure + "?ca=" + ca.File, 1.5},
	} {
		var stderr strings.Builder
		cmd := pythonCommand(b, harness.Newest, "", "-c", string(script), row.atOnce, row.url, row.rivalURL)
		cmd.Env = append(cmd.Env, variables...)
		cmd.Stderr = &stderr
		out, exit := cmd.Output()
		var micros [2][]float64
		if err := json.Unmarshal(out, &micros); err != nil {
			b.Fatalf("%s: got %q (%v), want JSON\n%s", row.name, out, exit, &stderr)
		}

		var ratios []float64
		for round, ours := range micros[0] {
			ratios = append(ratios, ours/micros[1][round])
		}
		fmt.Printf("| %s | %s | %s | %s | %s |\n",
			row.name, benchSpread(micros[0], 0), row.rival, benchSpread(micros[1], 0), benchSpread(ratios, 2))
		if got := benchMedian(ratios); got > row.target {
			b.Errorf("%s: got %.2f times the CPU time, want at most %v", row.name, got, row.target)
		}
	}
}
