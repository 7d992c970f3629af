//go:build e2e

package compat

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"qserver/internal/testsupport/harness"
)

// enqueueClasses adds three jobs each of the job classes Keep and Drop to q, in turn.
func enqueueClasses(h half) {
	for range 3 {
		h.set("q", classJob("Keep"))
		h.set("q", classJob("Drop"))
	}
}

func classJob(class string) string {
	return fmt.Sprintf(`{"job_class":%q,"job_id":"1","arguments":[]}`, class)
}

// These releases ignore the parameters class and search, so they would list and count every message.
func TestJobSelectorsOnOlderServersMatrix(t *testing.T) {
	parallel(t)
	forEachBinary(t, releases[1:5], func(t *testing.T, release string) {
		s := newServer(t, t.TempDir()).start(releaseBinary(t, release))
		h := half{t: t, conn: harness.MustDial(t, s.Addr)}
		defer h.conn.Close()
		enqueueClasses(h)
		h.reserve("q", classJob("Keep"))
		h.delete("q/bury", "DELETED")

		commands := []string{"classes", "classes q", "history", "dead -class Keep"}
		for _, selector := range []string{"class", "search"} {
			for _, command := range []string{"peek q", "peek q -raw", "dead q", "dead q -messages -json", "retries q -delete -yes", "redrive q",
				"redrive q -delete -yes", "move q other -yes", "purge q", "purge q -yes"} {
				commands = append(commands, command+" -"+selector+" Drop")
			}
			// An older leader can be elected after the CLI's check.
			action := fmt.Sprintf(`POST /api/v1/queues/q/actions {"do":"delete","state":"ready","filter":{"text":"job",%q:"Drop"}}`, selector)
			if status, body := s.request(action); status != http.StatusBadRequest {
				t.Errorf("%s: %d %s", action, status, body)
			}
		}
		for _, command := range commands {
			out, code := run(t, harness.Binary(t), append(strings.Fields(command), "-admin", s.HTTP)...)
			if code != 1 || !strings.Contains(out, "is too old") || strings.Contains(out, "job_class") {
				t.Errorf("%s: exit %d: %s", command, code, out)
			}
		}
		if q := s.counts("q"); q.Ready != 5 || q.Dead != 1 {
			t.Errorf("%d ready and %d dead messages are left, want 5 and 1", q.Ready, q.Dead)
		}
	})
}

// These releases resume stored actions, and would drop an unknown selector from one.
func TestOlderServersDoNotResumeJobSelectorsMatrix(t *testing.T) {
	parallel(t)
	forEachBinary(t, releases[2:5], func(t *testing.T, release string) {
		forEach(t, []string{"class", "search"}, func(t *testing.T, selector string) {
			format := newestFormat(release)
			s := newServer(t, t.TempDir(), "-max-format", strconv.Itoa(format)).start(harness.Binary(t))
			awaitFormat(t, format, s)
			h := half{t: t, conn: harness.MustDial(t, s.Addr)}
			enqueueClasses(h)
			h.conn.Close()
			s.mustRequest(fmt.Sprintf(`POST /api/v1/queues/q/actions {"do":"delete","state":"ready","rate":0.001,"filter":{%q:"Drop"}}`, selector))
			harness.Eventually(t, "the first step", func() bool { return s.action("q").Done == 1 })
			s.stop(syscall.SIGTERM)

			s.start(releaseBinary(t, release))
			harness.Eventually(t, "the end or the next step", func() bool { a := s.action("q"); return a.Ended || a.Done > 1 })
			if a, ready := s.action("q"), s.counts("q").Ready; a.Error == "" || a.Done != 1 || ready != 5 {
				t.Errorf("%d of 5 messages are left, and the action is %+v", ready, a)
			}
		})
	})
}

// An action on dead letters stores no IDs, and these releases would find other jobs with its search.
func TestOlderServersDoNotResumeSearchOfDeadLettersMatrix(t *testing.T) {
	parallel(t)
	forEachBinary(t, releases[2:7], func(t *testing.T, release string) {
		format := newestFormat(release)
		s := newServer(t, t.TempDir(), "-max-format", strconv.Itoa(format)).start(harness.Binary(t))
		awaitFormat(t, format, s)
		h := half{t: t, conn: harness.MustDial(t, s.Addr)}
		for _, body := range []string{"user 18", `s:18:"nobody@example.com";`, "user 18"} {
			h.set("q", body)
			h.reserve("q", body)
			h.delete("q/bury", "DELETED")
		}
		h.conn.Close()

		s.mustRequest(`POST /api/v1/queues/q/actions {"do":"delete","state":"dead","expect":2,"rate":0.001,"filter":{"search":"18"}}`)
		harness.Eventually(t, "the first step", func() bool { return s.action("q").Done == 1 })
		s.stop(syscall.SIGTERM)

		s.start(releaseBinary(t, release))
		harness.Eventually(t, "the end or the next step", func() bool { a := s.action("q"); return a.Ended || a.Done > 1 })
		if a, dead := s.action("q"), s.counts("q").Dead; a.Error == "" || dead != 2 {
			t.Errorf("%d dead letters are left after %+v, want 2 and an error", dead, a)
		}
	})
}
