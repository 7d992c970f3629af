//go:build e2e

package clients

import (
	"path/filepath"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// The login and the CA also apply if the server is given as a URL, and durations may have fractions.
func TestRubyWorkerVariablesWithURL(t *testing.T) {
	t.Parallel()
	command := []string{harness.Need(t, "ruby", "-e", "", "ruby"), "../../scripts/clients/worker.rb", "jobs", "testdata/handler.rb"}
	dir := t.TempDir()
	users := filepath.Join(dir, "users")
	harness.WriteAccounts(t, users, "ann", "secret of ann")
	ca := harness.NewAuthority(t, dir, "ca")
	cert, key := ca.Issue(t, dir, "server", 1)
	for _, variable := range []string{"SERVER=", "QSERVER_URL="} {
		s := harness.StartProgram(t, harness.Binary(t), "-auth-file", users, "-tls-cert", cert, "-tls-key", key)
		s.API(t, "POST queues/jobs/messages", map[string]any{"body_base64": []byte("job fail 9")})
		w := startWorker(t, s, filepath.Join(t.TempDir(), "log"), command, "SERVER=", variable+"qserver://localhost:"+s.Port()+"?timeout=50",
			"SERVER_USER=ann", "SERVER_PASSWORD=secret of ann", "SERVER_CA="+ca.File, "BACKOFF=1800.5")
		w.wantLines(t, "job")
		w.stop(t)
		delayed := s.API(t, "GET queues/jobs/messages?state=delayed", nil)["messages"].([]any)
		if len(delayed) != 1 {
			t.Fatalf("%d jobs are delayed, want 1", len(delayed))
		}
		if due, err := time.Parse(time.RFC3339, delayed[0].(map[string]any)["due"].(string)); err != nil || time.Until(due) < 20*time.Minute {
			t.Errorf("the retry is due at %v (%v), want it after BACKOFF", due, err)
		}
	}
}
