package admin_test

import (
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/admin"
	"qserver/internal/apitypes"
	"qserver/storage"
)

const privateError = "login failed for hunter"

func TestJobErrorReachesOnlyThoseWhoMaySeeIt(t *testing.T) {
	runScenario(t, func(s *scenario) {
		var log strings.Builder
		s.server = &admin.Server{Log: slog.New(slog.NewTextHandler(&log, nil))}
		s.server.Attach(s.store)
		go s.server.LogProblems(s.Context(), func(p *apitypes.Problem) (string, string) { return p.Text + p.Error, p.Command })

		for range 30 {
			s.must(s.put(storage.PutRequest{Body: []byte("the body of hunter")}))
			s.fail(1, privateError, 24*time.Hour)
			time.Sleep(10 * time.Second)
		}
		if got := s.getAs("see=*", "summary"); !strings.Contains(got, privateError) {
			s.Errorf("the summary for a user who may see jobs lacks the error: %s", got)
		}

		s.call(http.MethodPost, "actions", `{"do": "delete", "state": "retrying", "filter": {"error": "`+privateError+`"}}`)
		synctest.Wait()
		if got := askBody(s, s.server, http.MethodGet, "/api/v1/audit", "").Body.String(); !strings.Contains(got, privateError) {
			s.Errorf("the audit log lacks the error that selected the jobs: %s", got)
		}

		for _, want := range []string{`kind=failing queue=q`, `show_error="qserver retries q"`, `retrying with error …`} {
			if !strings.Contains(log.String(), want) {
				s.Errorf("the server's log lacks %s:\n%s", want, &log)
			}
		}
		if strings.Contains(log.String(), "hunter") {
			s.Errorf("the server's log quotes a job:\n%s", &log)
		}
	})
}
