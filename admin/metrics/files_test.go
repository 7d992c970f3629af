package metrics_test

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"qserver/admin/metrics"
)

var update = flag.Bool("update", false, "update the tables of docs/metrics.md")

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile("../../" + path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// allFamilies returns the metrics of a server and of a relay.
func allFamilies(t *testing.T) map[string]*dto.MetricFamily {
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(askRelay(metrics.Relay{}, "/metrics").Body)
	if err != nil {
		t.Fatal(err)
	}
	maps.Copy(families, scrape(t, full(t), ".*"))
	return families
}

// metricRows returns the row that docs/metrics.md should have for each metric, by name.
func metricRows(t *testing.T) map[string]string {
	rows := map[string]string{}
	for name, f := range allFamilies(t) {
		if !strings.HasPrefix(name, "qserver_") {
			continue
		}
		if f.GetHelp() == "" {
			t.Errorf("%s has no help", name)
		}

		labels := map[string]bool{}
		for _, m := range f.Metric {
			for _, l := range m.Label {
				labels["`"+l.GetName()+"`"] = true
			}
		}
		rows[name] = fmt.Sprintf("| `%s` | %s | %s | %s |\n", name, strings.Join(slices.Sorted(maps.Keys(labels)), ", "),
			strings.ToLower(f.GetType().String()), f.GetHelp())
	}
	return rows
}

// TestTable checks that docs/metrics.md has exactly one current row for each metric. -update rewrites the existing rows.
func TestTable(t *testing.T) {
	const page = "docs/metrics.md"
	rowPattern := regexp.MustCompile("(?m)^\\| `(qserver_\\w+)` .*\n")
	unlisted := metricRows(t)

	got := readFile(t, page)
	want := rowPattern.ReplaceAllStringFunc(got, func(old string) string {
		name := rowPattern.FindStringSubmatch(old)[1]
		row := unlisted[name]
		delete(unlisted, name)
		return row
	})
	for _, row := range unlisted {
		t.Errorf("add this row to a table of %s:\n%s", page, row)
	}

	if *update {
		if err := os.WriteFile("../../"+page, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if got != want {
		t.Errorf("the tables of %s are out of date: go test ./admin/metrics -run Table -update", page)
	}
}

// TestNames finds metrics in alerts, dashboard and docs that no server has.
func TestNames(t *testing.T) {
	families := allFamilies(t)
	for _, path := range []string{"scripts/monitoring/alerts.yml", "scripts/monitoring/alerts_test.yml", "scripts/monitoring/grafana.json", "docs/alerts.md"} {
		names := regexp.MustCompile(`\bqserver_\w+`).FindAllString(readFile(t, path), -1)
		if len(names) == 0 {
			t.Errorf("%s names no metric", path)
		}
		for _, name := range names {
			if name != "qserver_outbox" && families[name] == nil && families[strings.TrimSuffix(name, "_bucket")] == nil {
				t.Errorf("%s: there is no metric %s", path, name)
			}
		}
	}
}

// TestAlertsHavePages wants a section of docs/alerts.md and tests for each alert.
func TestAlertsHavePages(t *testing.T) {
	rules, page, tests := readFile(t, "scripts/monitoring/alerts.yml"), readFile(t, "docs/alerts.md"), readFile(t, "scripts/monitoring/alerts_test.yml")
	alerts := regexp.MustCompile(`- alert: (\w+)`).FindAllStringSubmatch(rules, -1)
	for _, alert := range alerts {
		name := alert[1]
		for _, want := range []struct{ file, text, part string }{
			{"alerts.yml", rules, "runbook: docs/alerts.md#" + strings.ToLower(name) + "\n"},
			{"docs/alerts.md", page, "\n## " + name + "\n"},
			{"docs/alerts.md", page, "| [" + name + "](#" + strings.ToLower(name) + ") |"},
			{"alerts_test.yml, a case in which it fires", tests, "alertname: " + name + "\n        exp_alerts:"},
			{"alerts_test.yml, a case in which it does not", tests, "alertname: " + name + "}"},
		} {
			if !strings.Contains(want.text, want.part) {
				t.Errorf("%s: %q is missing", want.file, want.part)
			}
		}
	}
	if sections := strings.Count(page, "\n## Qserver"); sections != len(alerts) {
		t.Errorf("docs/alerts.md has %d sections for %d alerts", sections, len(alerts))
	}
}
