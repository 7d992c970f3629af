//go:build e2e

package compat

import (
	"fmt"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/golden"
	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// jobLogReleases have job classes and the job log.
var jobLogReleases = releases[slices.Index(releases, "7c9ebe70"):]

// With this size, a file of the job log is closed and compressed at 128 KiB.
var jobLogFlags = []string{"-job-log", "1MiB"}

const (
	loggedJobs        = 200 // enough to fill one file and a part of the next
	jobsBeforeRestart = 190
)

// loggedJob returns the body of a job that runJobs enqueues.
func loggedJob(i int) string {
	return fmt.Sprintf(`{"job_class":"MailJob","job_id":"job-%d","arguments":["order-%[1]d","優先 %s"]}`, i, strings.Repeat("x", 700))
}

// loggedOutcome returns how runJobs ends a job.
func loggedOutcome(i int) (outcome, errorText string) {
	if i%10 == 0 {
		return apitypes.OutcomeDead, "SMTP 550"
	}
	return apitypes.OutcomeSucceeded, ""
}

// runJobs enqueues and ends the jobs with these numbers, and waits until the last one is in the job log.
func runJobs(t *testing.T, s *server, first, last int) {
	h := half{t: t, conn: harness.MustDial(t, s.Addr)}
	defer h.conn.Close()
	h.set("mail/setname", "worker-1")
	for i := first; i <= last; i++ {
		h.set(fmt.Sprint("mail/trace=request-", i), loggedJob(i))
		h.reserve("mail", loggedJob(i))
		if outcome, errorText := loggedOutcome(i); outcome == apitypes.OutcomeDead {
			h.set("mail/fail/bury", errorText)
		} else {
			h.delete("mail", "DELETED")
		}
	}
	harness.Eventually(t, "the last job's entry", func() bool {
		return len(s.searchJobLog(fmt.Sprint("order-", last))) == 1
	})
}

// searchJobLog returns the matching attempts of all pages, the oldest first. An empty text matches all.
func (s *server) searchJobLog(text string) (attempts []apitypes.Attempt) {
	s.T.Helper()
	query := url.Values{}
	if text != "" {
		query.Set("search", text)
	}
	for {
		var page apitypes.JobHistory
		s.decode("GET /api/v1/job-log?"+query.Encode(), &page)
		for _, job := range page.Jobs {
			isEnqueue := func(a apitypes.Attempt) bool { return a.Outcome == apitypes.OutcomeEnqueued }
			attempts = append(attempts, slices.DeleteFunc(job.Attempts, isEnqueue)...)
		}
		if page.Next == "" {
			slices.Reverse(attempts)
			return attempts
		}
		query.Set("after", page.Next)
	}
}

// jobLogIsWhole checks that the job log has exactly the jobs up to last.
func jobLogIsWhole(t *testing.T, s *server, last int) {
	t.Helper()
	attempts := s.searchJobLog("")
	if len(attempts) != last {
		t.Fatalf("the job log has %d attempts, want %d", len(attempts), last)
	}
	for i, got := range attempts {
		number := i + 1
		want := got
		want.Queue = "mail"
		want.Class = "MailJob"
		want.JobID = fmt.Sprint("job-", number)
		want.Attempt = 1
		want.Outcome, want.Error = loggedOutcome(number)
		want.Worker = "worker-1"
		want.Trace = fmt.Sprint("request-", number)
		if got != want {
			t.Fatalf("got  %+v\nwant %+v", got, want)
		}
		if got.Time.IsZero() || !strings.Contains(got.Arguments, "優先") {
			t.Fatalf("the time or the arguments are missing: %+v", got)
		}
	}
	for _, number := range []int{1, last} {
		if found := s.searchJobLog(fmt.Sprint("order-", number)); len(found) != 1 || found[0] != attempts[number-1] {
			t.Errorf("a search for job %d found %+v", number, found)
		}
	}
}

// recordJobLog leaves a compressed file, an active one, and the gap of a restart.
func recordJobLog(t *testing.T, release string) {
	binary := releaseBinary(t, release)
	s := newServer(t, t.TempDir(), jobLogFlags...).start(binary)
	runJobs(t, s, 1, jobsBeforeRestart)
	s.restart(binary)
	runJobs(t, s, jobsBeforeRestart+1, loggedJobs)
	s.stop(syscall.SIGTERM)
	for _, pattern := range []string{"*.ndjson", "*.ndjson.zst"} {
		if files, _ := filepath.Glob(filepath.Join(s.Dir, "job-log", pattern)); len(files) == 0 {
			t.Fatalf("the job log has no file %s", pattern)
		}
	}
	recordDir(t, release, "joblog", s.Dir)
}

func TestJobLogOpensWhole(t *testing.T) {
	parallel(t)
	forEach(t, jobLogReleases, func(t *testing.T, release string) {
		if *golden.Update {
			recordJobLog(t, release)
		}
		s := newServer(t, recordedDir(t, release, "joblog"), jobLogFlags...).start(harness.Binary(t))
		jobLogIsWhole(t, s, loggedJobs)

		var history apitypes.JobHistory
		s.decode("GET /api/v1/job-log?search=nothing", &history)
		gaps := history.Coverage[0].Gaps
		firstAfterRestart := s.searchJobLog("")[jobsBeforeRestart]
		if len(gaps) == 0 || gaps[0].Reason != apitypes.GapStopped || gaps[0].From.After(firstAfterRestart.Time) {
			t.Errorf("the gaps are %+v, want the first to be the recorded restart", gaps)
		}

		runJobs(t, s, loggedJobs+1, 2*loggedJobs)
		jobLogIsWhole(t, s, 2*loggedJobs)
	})
}

func TestEventsOfJobLogSurviveRollback(t *testing.T) {
	parallel(t)
	s := newServer(t, t.TempDir(), jobLogFlags...).start(harness.Binary(t))
	s.talk(strings.TrimSuffix(setCommand("mail/key=a", "ann")+setCommand("mail/key=a", "bob"), "\r\n"))
	s.restart(releaseBinary(t, harness.PreviousRelease()))

	harness.Eventually(t, "the entry of the replaced job", func() bool {
		found := s.searchJobLog("ann")
		return len(found) == 1 && found[0].Outcome == apitypes.OutcomeReplaced
	})
}

// addJobClasses adds the names of job classes and of the job log, which appear only after a framework's jobs have run.
func (n names) addJobClasses(t *testing.T, binary string) {
	s := newServer(t, t.TempDir(), jobLogFlags...).start(binary)
	runJobs(t, s, 1, 10)
	s.talk(strings.TrimSuffix(setCommand("mail", loggedJob(11)), "\r\n"))
	n.addMonitoring("logging", s)
	for _, path := range []string{
		"/api/v1/classes",
		"/api/v1/queues/mail/classes",
		"/api/v1/queues/mail/backlog?state=ready",
		"/api/v1/queues/mail/count?state=dead&class=MailJob",
		"/api/v1/search?search=order-11",
		"/api/v1/job-log?search=order-10",
	} {
		n.addResponse("logging", s, "GET "+path)
	}
	for _, command := range []string{"classes", "classes mail", "history"} {
		out := mustRun(t, binary, append(strings.Fields(command), "-json", "-admin", s.HTTP)...)
		n.addJSONDocuments(t, "qserver "+command, out)
	}
}
