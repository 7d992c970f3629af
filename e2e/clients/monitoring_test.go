//go:build e2e

package clients

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

const monitoring = "../../scripts/monitoring/"

// TestPrometheus lets Prometheus watch a server, with the example's files and shorter times. The test takes the alerts in place of an
// Alertmanager: there must be one for a queue without workers, and none for a queue whose worker is busy.
func TestPrometheus(t *testing.T) {
	t.Parallel()
	for _, tool := range []string{"prometheus", "promtool"} {
		testmode.NeedProgram(t, tool)
	}
	for _, check := range [][]string{{"check", "config", "prometheus.yml"}, {"test", "rules", "alerts_test.yml"}} {
		cmd := harness.BoundedCommand(t, "promtool", check...)
		cmd.Dir = monitoring
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", strings.Join(check, " "), err, out)
		}
	}

	s := harness.StartProgram(t, harness.Binary(t))
	s.Talk(t, "set shop 0 0 1\r\na\r\nset shop 0 0 1\r\nb\r\nset mail 0 0 1\r\nc\r\nquit\r\n")
	worker, err := net.Dial("tcp", s.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer worker.Close()
	fmt.Fprint(worker, "get shop\r\n")
	if _, err := io.ReadFull(worker, make([]byte, len("VALUE shop 0 1\r\na\r\nEND\r\n"))); err != nil {
		t.Fatal(err)
	}

	cmd := harness.BoundedCommand(t, "promtool", "check", "metrics")
	cmd.Stdin = strings.NewReader(string(s.Fetch(t, "/metrics?queue=.*")))
	if out, err := cmd.CombinedOutput(); err != nil || len(out) > 0 {
		t.Errorf("promtool check metrics: %v\n%s", err, out)
	}

	type alert struct{ Labels map[string]string }
	alerts := make(chan []alert, 100)
	manager := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var list []alert
		if err := json.NewDecoder(r.Body).Decode(&list); err != nil {
			t.Error(err)
		}
		alerts <- list
	}))
	defer manager.Close()
	p := startPrometheus(t, s, strings.TrimPrefix(manager.URL, "http://"))
	late := time.After(harness.Timeout)
	for found := false; !found; {
		select {
		case list := <-alerts:
			for _, a := range list {
				if a.Labels["alertname"] != "QserverNoWorker" || a.Labels["queue"] != "mail" {
					t.Errorf("there is an alert %v", a.Labels)
				}
				found = true
			}
		case <-late:
			t.Fatalf("no alert for the queue without workers; Prometheus printed\n%s", p.Output())
		}
	}
	checkDashboard(t, p.Logged("Listening on", "address"))
}

// startPrometheus starts Prometheus with the example's files, and waits until it listens.
func startPrometheus(t *testing.T, s *harness.Process, manager string) *harness.Process {
	t.Helper()
	dir := t.TempDir()
	for name, changes := range map[string][]string{
		"prometheus.yml": {`127\.0\.0\.1:1978`, s.HTTP, `(?m)^# (alerting:|  alertmanagers:)`, "$1", `127\.0\.0\.1:9093`, manager, `\b1?5s\b`, "500ms"},
		// QserverDown and QserverDiskFull keep their longer delays: a scrape can time out, and other tests write to the same disk.
		"alerts.yml": {`\bfor: (1m|5m|1h)\b`, "for: 0s", `oldest_age_seconds > 300\b`, "oldest_age_seconds > 0", `\boffset 5m\b`, "offset 1s"},
	} {
		text, err := os.ReadFile(monitoring + name)
		if err != nil {
			t.Fatal(err)
		}
		for i := 0; i < len(changes); i += 2 {
			old := regexp.MustCompile(changes[i])
			if !old.Match(text) {
				t.Fatalf("%s has no %s", name, old)
			}
			text = old.ReplaceAll(text, []byte(changes[i+1]))
		}
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	p := harness.Spawn(t, exec.Command("prometheus", "--config.file="+filepath.Join(dir, "prometheus.yml"), "--storage.tsdb.path="+filepath.Join(dir, "data"),
		"--web.listen-address=127.0.0.1:0"))
	if all, ok := p.Line("Listening on"); !ok {
		t.Fatalf("prometheus ended:\n%s", all)
	}
	return p
}

// checkDashboard runs the queries of Grafana's dashboard.
func checkDashboard(t *testing.T, prometheus string) {
	t.Helper()
	text, err := os.ReadFile(monitoring + "grafana.json")
	if err != nil {
		t.Fatal(err)
	}
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal(text, &dashboard); err != nil {
		t.Fatal(err)
	}
	variables := strings.NewReplacer("$job", "qserver", "$instance", ".*", "$queue", ".*", "$__rate_interval", "1m")
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			answer, err := http.Get("http://" + prometheus + "/api/v1/query?query=" + url.QueryEscape(variables.Replace(target.Expr)))
			if err != nil {
				t.Fatal(err)
			}
			body, _ := io.ReadAll(answer.Body)
			answer.Body.Close()
			if answer.StatusCode != http.StatusOK {
				t.Errorf("panel %s: %s: %s", panel.Title, target.Expr, body)
			}
		}
	}
}
