//go:build e2e

package workers

import (
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// rubyCore is the only core on which the Rails benchmark runs Ruby, or "" for all.
var rubyCore string

// separateCores gives Ruby the last available core until the benchmark ends. This process gets the first, and with it
// the proxy and the servers that it starts.
func separateCores(b *testing.B) {
	harness.Binary(b) // build it on all cores

	taskset := func(args ...string) string {
		out, err := exec.Command("taskset", append(args, strconv.Itoa(os.Getpid()))...).CombinedOutput()
		if err != nil {
			b.Fatalf("-rails.apart needs taskset, on Linux: %v: %s", err, out)
		}
		return string(out)
	}

	words := strings.Fields(taskset("-pc"))
	available := words[len(words)-1] // such as "0-3,8"
	cores := strings.Split(strings.ReplaceAll(available, "-", ","), ",")
	if len(cores) < 2 {
		b.Fatal("-rails.apart needs two cores")
	}

	taskset("-apc", cores[0])
	rubyCore = cores[len(cores)-1]
	b.Cleanup(func() {
		rubyCore = ""
		taskset("-apc", available)
	})
}
