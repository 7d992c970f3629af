package harness

import (
	"fmt"
	"io"
	"os"
	"testing"
)

// Miss is a failure of a test that relies on a time margin.
type Miss struct {
	Failure  string
	Evidence string // that the machine starved while the margin applied, such as from [Stalls.Over]; "" if there is none
}

// RetryIfStarved runs a test that cannot avoid a time margin. try multiplies its margins by scale, and returns nil unless
// it missed one. A miss without evidence fails the test at once: otherwise, an intermittent fault would pass.
// A miss with evidence is printed as a line that starts with "RETRY: ", and is retried with wider margins, at most twice.
func RetryIfStarved(t testing.TB, try func(scale int) *Miss) {
	t.Helper()
	retryIfStarved(t, os.Stdout, try)
}

// retryIfStarved calls try with the scales 1, 3 and 9, for as long as it misses a margin because the machine starved.
// It reports each retry to out.
func retryIfStarved(t testing.TB, out io.Writer, try func(scale int) *Miss) {
	t.Helper()

	const widest = 9
	for scale := 1; ; scale *= 3 {
		miss := try(scale)
		switch {
		case miss == nil:
			return
		case miss.Evidence == "":
			t.Errorf("%s, and nothing shows that the machine starved", miss.Failure)
			return
		case scale == widest || t.Failed():
			t.Errorf("%s (%s)", miss.Failure, miss.Evidence)
			return
		default:
			fmt.Fprintf(out, "RETRY: %s: %s: %q\n", t.Name(), miss.Evidence, miss.Failure)
		}
	}
}
