//go:build e2e

package workers

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"

	"qserver/e2e/support/harness"
)

// BenchmarkTargetGoKindOptions compares the rate of jobs whose kind declares their group, key and limits (the mode "typed")
// with that of jobs whose producer and worker set them by hand ("untyped").
func BenchmarkTargetGoKindOptions(b *testing.B) {
	const target = 0.95
	server := harness.StartProgram(b, harness.Binary(b), "-sync", "never")
	dir := b.TempDir()
	if err := goInstall(harness.Package(b, "go"), "testdata/bench/kinds", dir); err != nil {
		b.Fatal(err)
	}

	cmd := exec.Command(filepath.Join(dir, "app"), "options")
	cmd.Env = append(harness.Environ(), "QSERVER_URL="+server.Addr)
	rates, ratios := kindRounds(b, cmd)

	fmt.Println("\n| rounds | by hand, jobs/s | declared, jobs/s | ratio |\n| ---: | ---: | ---: | ---: |")
	fmt.Printf("| %d | %s | %s | %s |\n", len(ratios), benchSpread(rates["untyped"], 0), benchSpread(rates["typed"], 0), benchSpread(ratios, 2))
	if got := benchMedian(ratios); got < target {
		b.Errorf("jobs with declared options run at %.2f times the rate, want at least %v", got, target)
	}
}
