//go:build e2e

package workers

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// acrossReleases selects the tests that run with packages and a server of different versions. They must use no feature
// that the previous release lacks.
var acrossReleases = []string{
	"TestConformance/^(go|node|php|python|ruby)$/^(failure_reasons|default_backoff_and_job_details|restart|bulk_enqueue|refused_enqueue|enqueue_options)$",
	"TestConformance/^(celery|laravel|rails|symfony)-stable$/^(ack_after_the_job|failure_reasons)$",
	"TestNodePackage/^api$",
	"TestPHPClient/^(settling|bulk)$",
	"TestPython/^stable$/^client$",
	"TestRubyClient",
	"TestConformance/^(go|node|php|python|ruby)$/^(group_options|job_keys)$",
}

// currentPackagesOnly selects further tests of the current packages with the previous server.
var currentPackagesOnly = []string{
	"TestConformance/^node-function$/^concurrency$", // shared connections
	"TestConformance/^(go|node|php|python|ruby)$/^outcomes_and_start_line$",
}

func TestAcrossReleases(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()
	release := harness.PreviousRelease()
	t.Run("packages of "+release, func(t *testing.T) {
		t.Parallel()
		runSelection(t, acrossReleases, filepath.Join(harness.ReleaseSource(t, release), "e2e", "workers"), harness.Binary(t))
	})
	t.Run("server of "+release, func(t *testing.T) {
		t.Parallel()
		runSelection(t, slices.Concat(acrossReleases, currentPackagesOnly), ".", harness.ReleaseBinary(t, release))
	})
}

// runSelection runs some tests against a server, in a copy of this test program. That takes the applications in testdata and
// the packages from the source tree around dir.
func runSelection(t *testing.T, selection []string, dir, server string) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self, "-test.v", "-test.timeout=20m", "-test.run="+strings.Join(selection, "|"))
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "QSERVER_TEST_BINARY="+server)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	results := regexp.MustCompile(`--- (PASS|SKIP): (\S+)`).FindAllStringSubmatch(string(out), -1)
	for _, pattern := range selection {
		selected := regexp.MustCompile(strings.NewReplacer("^", "", "$", "").Replace(pattern))
		test, _, _ := strings.Cut(pattern, "/")
		ran := func(r []string) bool {
			return selected.MatchString(r[2]) || r[1] == "SKIP" && strings.HasPrefix(r[2], test)
		}
		if !slices.ContainsFunc(results, ran) {
			t.Errorf("%s selects no test", pattern)
		}
	}
	for _, r := range results {
		t.Run(r[2], func(t *testing.T) {
			if r[1] == "SKIP" {
				t.Skipf("run %s for the reason", r[2])
			}
		})
	}
}
