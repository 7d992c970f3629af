package server_test

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"

	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
)

// metric returns the value of a series, or -1 if the server does not export it.
func metric(t *testing.T, s *servertest.Server, series string) float64 {
	t.Helper()
	web := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := web.Get("http://" + s.AdminAddr() + "/metrics?queue=.*")
	must(t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	must(t, err)

	sample := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(series) + ` (.+)$`).FindSubmatch(body)
	if sample == nil {
		return -1
	}
	value, err := strconv.ParseFloat(string(sample[1]), 64)
	must(t, err)
	return value
}

// byRole waits until one node leads.
func byRole(t *testing.T, nodes []*servertest.Server) (leader *servertest.Server, followers []*servertest.Server) {
	t.Helper()
	harness.Eventually(t, "one node leads", func() bool {
		followers = nil
		for _, node := range nodes {
			if metric(t, node, "qserver_leads") == 1 {
				leader = node
			} else {
				followers = append(followers, node)
			}
		}
		return len(followers) == len(nodes)-1
	})
	return leader, followers
}

func TestLeaderExportsJobClasses(t *testing.T) {
	t.Parallel()
	nodes, _ := startCluster(t)
	leader, followers := byRole(t, nodes)

	const body = `{"job_class":"ChargeCard","job_id":"1","arguments":[]}`
	wantOutput(t, followers[0], "put cards "+body, "enqueued")
	wantOutput(t, followers[0], "take cards", "ChargeCard")

	const series = `qserver_class_attempts_total{queue="cards",class="ChargeCard",outcome="succeeded"}`
	if got := metric(t, leader, series); got != 1 {
		t.Errorf("%s is %v after one job, want 1", series, got)
	}
}

func TestFailedReloadIsReportedUntilOneSucceeds(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cert, key := harness.NewAuthority(t, dir, "ca").Issue(t, dir, "server", 2)
	s := servertest.Start(t, "-tls-cert", cert, "-tls-key", key)
	reload := func(after string, want float64) {
		t.Helper()
		err := s.Reload()
		if got := metric(t, s, "qserver_reload_failed"); got != want {
			t.Errorf("qserver_reload_failed is %v with %s (%v), want %v", got, after, err, want)
		}
	}

	saved := filepath.Join(dir, "saved")
	must(t, os.Rename(key, saved))
	reload("a missing key", 1)
	wantOutput(t, s, "status", "reload of this server failed.*no such file")

	must(t, os.WriteFile(key, []byte("invalid"), 0o600))
	reload("an invalid key", 1)
	wantOutput(t, s, "top", "reload of this server failed.*a file is invalid")

	must(t, os.Rename(saved, key))
	reload("the right key", 0)
}
