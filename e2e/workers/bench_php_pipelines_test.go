//go:build e2e

package workers

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"qserver/e2e/support/harness"
)

// BenchmarkTargetPHPPipelines compares the CPU time of PHP's bulk enqueue with that of a pipeline in phpredis, which is
// written in C. It also compares the elapsed time of 200 Laravel dispatches in one transaction with the same dispatches
// outside one, and with Queue::bulk. It prints a Markdown table.
func BenchmarkTargetPHPPipelines(b *testing.B) {
	script, err := filepath.Abs("testdata/bench/php_pipelines.php")
	if err != nil {
		b.Fatal(err)
	}
	server, redis := harness.StartProgram(b, harness.Binary(b)), harness.StartRedis(b, harness.FreeAddress(b), b.TempDir())
	cmd := laravelPHP(b, harness.Newest, script)
	cmd.Env, cmd.Stderr = append(cmd.Env, "QSERVER_URL="+server.Addr, "REDIS_URL=redis://"+redis.Addr), os.Stderr
	out, err := cmd.Output()
	var times map[string][]float64
	if err != nil || json.Unmarshal(out, &times) != nil {
		b.Fatalf("got %v and %s, want the times as JSON", err, out)
	}

	fmt.Println("\n| case | µs per job | relative to | µs per job | ratio |\n| --- | ---: | --- | ---: | ---: |")
	for _, c := range []struct {
		what, baseline string
		target         float64
	}{
		{"enqueueMany", "phpredis", 8},
		{"enqueueMany with groups and keys", "enqueueMany", 1.8},
		{"dispatch in a transaction", "dispatch", 0.5},
		{"dispatch in a transaction", "Queue::bulk", 2},
	} {
		ratios := benchRatios(times[c.what], times[c.baseline])
		fmt.Printf("| %s | %s | %s | %s | %s |\n",
			c.what, benchSpread(times[c.what], 1), c.baseline, benchSpread(times[c.baseline], 1), benchSpread(ratios, 2))
		if got := benchMedian(ratios); got > c.target {
			b.Errorf("%s takes %.2f times as long as %s, want at most %v", c.what, got, c.baseline, c.target)
		}
	}
}
