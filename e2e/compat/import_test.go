//go:build e2e

package compat

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"qserver/e2e/support/harness"
)

func TestReleasedDataImports(t *testing.T) {
	parallel(t)
	forEach(t, releases, func(t *testing.T, release string) {
		sources := []string{
			filepath.Join(recordedDir(t, release, "backup"), "tree"),
			recordedDir(t, release, "killed"),
			recordedDir(t, release, "slave"),
		}
		if release != firstRelease {
			sources = append(sources, filepath.Join(recordedDir(t, release, "cluster"), "1"))
		}
		if slices.Contains(recentReleases, release) {
			sources = append(sources, filepath.Join("testdata", release, "backup.qbak"))
		}

		binary := harness.Binary(t)
		s := newServer(t, t.TempDir(), "-sync", "never").start(binary)
		c := s.client()
		for i, source := range sources {
			t.Log("importing", source)
			mustRun(t, binary, "import", source, "-dead", "-yes", "-again", fmt.Sprint(i), "-admin", s.HTTP)

			for _, p := range halves {
				for n := ackedJobs; n < jobs; n++ {
					if item := take(t, c, p+"jobs", job(n)); item.Flags != uint32(n)<<27 {
						t.Errorf("job %d has flags %#x", n, item.Flags)
					}
				}
				take(t, c, p+"優先", []byte("first"))
				take(t, c, p+"優先", []byte("second"))
				take(t, c, p+"saved", []byte("step 2"))
				s.shows("queues/"+p+"later", fmt.Sprintf(`"delayed":%d,`, i+1))
				if release != firstRelease {
					take(t, c, p+"failed", []byte("dead"))
				}
			}
		}
	})
}
