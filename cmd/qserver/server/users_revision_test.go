package server_test

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"qserver/access"
	"qserver/access/revisions"
	"qserver/cmd/qserver/servertest"
)

// fetchWithToken returns the body of a successful response.
func fetchWithToken(t *testing.T, s *servertest.Server, path, token string) string {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+s.AdminAddr()+path, nil)
	must(t, err)
	request.Header.Set("Authorization", "Bearer "+token)
	response, err := http.DefaultClient.Do(request)
	must(t, err)
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		t.Fatalf("%s: %s, %v", path, response.Status, err)
	}
	return string(body)
}

func TestRestartReportsOutdatedUsers(t *testing.T) {
	t.Parallel()
	users, data := filepath.Join(t.TempDir(), "users"), t.TempDir()
	token, hash := access.NewToken()
	write := func(history ...int64) {
		must(t, os.WriteFile(users, revisions.History(history).Stamp([]byte("ann:"+hash)), 0o600))
	}

	var s *servertest.Server
	restartWith := func(history ...int64) {
		if s != nil {
			s.Stop()
		}
		write(history...)
		s = servertest.Start(t, "-data", data, "-auth-file", users)
	}
	wantReported := func(want bool) {
		t.Helper()
		inSummary := strings.Contains(fetchWithToken(t, s, "/api/v1/summary", token), "outdated secrets.yaml")
		inMetrics := strings.Contains(fetchWithToken(t, s, "/metrics", token), "\nqserver_reload_failed 1\n")
		if inSummary != want || inMetrics != want {
			t.Fatalf("reported in the summary: %t, in the metrics: %t; want %t", inSummary, inMetrics, want)
		}
	}

	restartWith(1, 2)
	wantReported(false)
	for range 2 { // the first restart must not forget the newer revision
		restartWith(1)
		wantReported(true)
	}

	restartWith(1) // a server caches its summary
	write(3)       // from a new setup directory
	must(t, s.Reload())
	wantReported(false)
	restartWith(1, 2)
	wantReported(true)
}

func TestRestoreKeepsTheRevisionOfTheUsers(t *testing.T) {
	t.Parallel()
	users, volume := filepath.Join(t.TempDir(), "users"), t.TempDir()
	token, hash := access.NewToken()
	start := func(dir string, history ...int64) *servertest.Server {
		must(t, os.WriteFile(users, revisions.History(history).Stamp([]byte("ann:"+hash)), 0o600))
		return servertest.Start(t, "-data", filepath.Join(volume, dir), "-auth-file", users, "-guard-restores")
	}

	start("data", 1, 2).Stop()
	restored := filepath.Join(volume, "restored-1")
	servertest.Start(t, "-data", restored).Stop() // like a restore, this leaves data but no revision

	summary := fetchWithToken(t, start("restored-1", 1), "/api/v1/summary", token)
	if !strings.Contains(summary, "outdated secrets.yaml") {
		t.Errorf("the summary does not report the outdated users: %s", summary)
	}
}

func TestHungReloadBlocksNeitherClientsNorShutdown(t *testing.T) {
	t.Parallel()
	users := filepath.Join(t.TempDir(), "users")
	token, hash := access.NewToken()
	must(t, os.WriteFile(users, []byte("ann:"+hash), 0o600))
	s := servertest.Start(t, "-auth-file", users, "-auto-reload")

	// Opening the pipe returns once -auto-reload has opened it too. Its read then hangs until the test ends.
	must(t, os.Remove(users))
	must(t, syscall.Mkfifo(users, 0o600))
	pipe, err := os.OpenFile(users, os.O_WRONLY, 0)
	must(t, err)
	defer pipe.Close()

	fetchWithToken(t, s, "/api/v1/summary", token)
	fetchWithToken(t, s, "/metrics", token)
	s.Stop()
}
