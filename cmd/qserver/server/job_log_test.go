package server_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/crypto/bcrypt"

	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/testdisk"
	"qserver/internal/apitypes"
)

const mailJob = `{"job_class":"MailJob","job_id":"a1","arguments":[4711]}`

// searchLog sends the request as user, unless that is "".
func searchLog(t *testing.T, s *servertest.Server, user, query string, status int) (h apitypes.JobHistory) {
	t.Helper()
	r, err := http.NewRequest(http.MethodGet, "http://"+s.AdminAddr()+"/api/v1/job-log?"+query, nil)
	must(t, err)
	if r.Close = true; user != "" {
		r.SetBasicAuth(user, "password")
	}
	res, err := http.DefaultClient.Do(r)
	must(t, err)
	defer res.Body.Close()
	if res.StatusCode != status {
		t.Fatalf("%s as %q: got %s, want %d", query, user, res.Status, status)
	}
	must(t, json.NewDecoder(res.Body).Decode(&h))
	return h
}

func runJob(t *testing.T, s *servertest.Server, body string) {
	t.Helper()
	c := connect(t, s)
	must(t, c.Set(job(body)))
	consume(t, c, body)
}

func unsearched(h apitypes.JobHistory) (nodes []string) {
	for _, c := range h.Coverage {
		if c.Error != "" {
			nodes = append(nodes, c.Node)
		}
	}
	return nodes
}

func TestJobLogSurvivesRestart(t *testing.T) {
	t.Parallel()
	s := servertest.Start(t)
	if h := searchLog(t, s, "", "", 200); len(h.Coverage) != 1 || !h.Coverage[0].Off {
		t.Errorf("by default, got %+v", h)
	}
	if _, err := os.Stat(filepath.Join(s.Dir, "job-log")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the directory exists by default: %v", err)
	}
	for _, query := range []string{"class=", "search=+", "id=x", "id=0", "after=x", "limit=0"} {
		searchLog(t, s, "", query, 400)
	}
	s = servertest.Start(t, "-job-log", "1MiB")
	runJob(t, s, mailJob)
	awaitText(t, s, "/metrics", "qserver_job_log_entries_total 2")
	s.Stop()

	s = servertest.Start(t, "-job-log", "1MiB", "-data", s.Dir, "-sid", "1")
	awaitText(t, s, "/api/v1/job-log", "MailJob")
	h := searchLog(t, s, "", "queue=jobs&class=MailJob&search=4711", 200)
	if len(h.Jobs) != 1 || h.Jobs[0].Attempts[0].Outcome != apitypes.OutcomeSucceeded || len(h.Coverage[0].Gaps) != 1 {
		t.Errorf("got %+v, want the job and the restart's gap", h)
	}
	if len(unsearched(h)) != 1 {
		t.Errorf("a master claims to cover its slaves: %+v", h.Coverage)
	}
}

func TestJobLogParameters(t *testing.T) {
	t.Parallel()
	s := servertest.Start(t, "-job-log", "1MiB", "-job-log-age", "7d")
	runJob(t, s, mailJob)
	awaitText(t, s, "/api/v1/job-log", "MailJob")
	for query, jobs := range map[string]int{
		"since=2h": 1, "until=2h": 0, "since=0001-01-01T00:00:00Z&until=9999-01-01T00:00:00%2B09:00": 1, "until=1970-01-01T00:00:00Z": 0,
		"outcome=dead,succeeded": 1, "outcome=dead": 0, "error=boom": 0, "search=mailjob": 0, "search=mailjob&ignore_case=true": 1,
	} {
		if h := searchLog(t, s, "", query, 200); len(h.Jobs) != jobs || h.Ignored == nil || len(h.Ignored) > 0 {
			t.Errorf("%s: got %+v, want %d jobs", query, h, jobs)
		}
	}
	for _, query := range []string{"since=14:00", "until=-2h", "since=1h&until=2h", "outcome=broken", "error=+", "ignore_case=maybe"} {
		searchLog(t, s, "", query, 400)
	}
	if h := searchLog(t, s, "", "worker=a&from=2h&limit=1", 200); !slices.Equal(h.Ignored, []string{"from", "worker"}) {
		t.Errorf("the ignored parameters are %q", h.Ignored)
	}
}

func TestJobLogFlagsMaskAndExpire(t *testing.T) {
	t.Parallel()
	s := servertest.Start(t, "-job-log", "1MiB", "-job-log-mask", "iban")
	runJob(t, s, `{"customerIBAN":"DE89"}`)
	awaitText(t, s, "/api/v1/job-log", "[masked]")
	s.Stop()
	s = servertest.Start(t, "-job-log", "1MiB", "-job-log-age", "1s", "-data", s.Dir)
	harness.Eventually(t, "the entry's files are removed", func() bool {
		files, err := filepath.Glob(filepath.Join(s.Dir, "job-log", "0000000001*"))
		return err == nil && len(files) == 0
	})
}

func TestJobLogStopsBeforeTheDiskIsFull(t *testing.T) {
	dir, _ := testdisk.Small(t, 64<<20)
	s := servertest.Start(t, "-data", filepath.Join(dir, "data"), "-job-log", "1GiB", "-ulim", "1MiB")
	runJob(t, s, "first")
	awaitText(t, s, "/api/v1/job-log", "first")
	filler := filepath.Join(dir, "filler")
	must(t, os.WriteFile(filler, make([]byte, 32<<20), 0o600))
	runJob(t, s, "second")
	awaitText(t, s, "/api/v1/job-log", `"reason":"dropped","entries":2`)
	must(t, os.Remove(filler))
	runJob(t, s, "third")
	awaitText(t, s, "/api/v1/job-log", "third")
}

func TestJobLogAfterFailover(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, 3)
	nodes := make([]*servertest.Server, 3)
	start := func(i int, more ...string) {
		nodes[i] = servertest.Start(t, append(c.Flags(c.Peers[i], "-job-log", "1MiB", "-cluster-timeout", "1s"), more...)...)
	}
	for i := range nodes {
		start(i)
	}
	awaitFormed(t, nodes, "")
	runJob(t, nodes[0], mailJob)
	var jobs []apitypes.LoggedJob
	harness.Eventually(t, "the job is logged", func() bool { jobs = searchLog(t, nodes[0], "", "", 200).Jobs; return len(jobs) > 0 })
	old := slices.Index(c.Peers, jobs[0].Attempts[0].Node)
	other := (old + 1) % 3

	nodes[old].Stop()
	client := connect(t, nodes[other])
	harness.Eventually(t, "the retry is enqueued", func() bool { return client.Set(job(mailJob)) == nil })
	consume(t, client, mailJob)
	awaitText(t, nodes[other], "/api/v1/job-log", "MailJob")
	if got := unsearched(searchLog(t, nodes[other], "", "", 200)); !slices.Equal(got, c.Peers[old:old+1]) {
		t.Errorf("the unsearched nodes are %v, want %s", got, c.Peers[old])
	}

	hash, err := bcrypt.GenerateFromPassword([]byte("password"), bcrypt.MinCost)
	must(t, err)
	users := filepath.Join(t.TempDir(), "users")
	must(t, os.WriteFile(users, fmt.Appendf(nil, "ann:%s:see=jobs\nbob:%[1]s:see=other count=*\n", hash), 0o600))
	start(old, "-data", nodes[old].Dir, "-auth-file", users)
	harness.Await(t, "one job with an attempt on each leader", func() error {
		h := searchLog(t, nodes[old], "ann", "search=4711", 200)
		if len(h.Jobs) != 1 || len(h.Jobs[0].Attempts) != 4 || h.Jobs[0].Attempts[2].Node != c.Peers[old] || unsearched(h) != nil {
			return fmt.Errorf("search=4711: got %+v, want all nodes searched and one job with 4 entries, the older two on %s", h, c.Peers[old])
		}
		return nil
	})
	searchLog(t, nodes[old], "bob", "queue=jobs", 403)
	if h := searchLog(t, nodes[old], "bob", "", 200); len(h.Jobs) > 0 {
		t.Errorf("without permission, got %+v", h.Jobs)
	}
	if got := unsearched(searchLog(t, nodes[other], "", "", 200)); !slices.Contains(got, c.Peers[old]) {
		t.Error("a node with an -auth-file was searched for an anonymous user")
	}

	// A node that kept running could become the leader, and would close its connections on losing the majority.
	for _, node := range nodes {
		node.Stop()
	}
	start(old, "-data", nodes[old].Dir, "-auth-file", users)
	if h := searchLog(t, nodes[old], "ann", "search=4711", 200); len(h.Jobs) != 1 || len(unsearched(h)) != 2 {
		t.Errorf("without a majority, got %+v", h)
	}
}
