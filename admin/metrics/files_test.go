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
)

var update = flag.Bool("update", false, "write the table of metrics into docs/metrics.md")

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile("../../" + path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// TestTable holds the table of docs/metrics.md against what a server answers. -update writes it.
func TestTable(t *testing.T) {
	const page, begin, end = "docs/metrics.md", "<!-- metrics -->\n", "<!-- end of metrics -->\n"
	families := scrape(t, full(t), ".*")
	lines := []string{"| metric | labels | type | description |", "| --- | --- | --- | --- |"}
	for _, name := range slices.Sorted(maps.Keys(families)) {
		if !strings.HasPrefix(name, "qserver_") {
			continue
		}
		f := families[name]
		if f.GetHelp() == "" {
			t.Errorf("%s has no help", name)
		}
		labels := map[string]bool{}
		for _, m := range f.Metric {
			for _, l := range m.Label {
				labels["`"+l.GetName()+"`"] = true
			}
		}
		lines = append(lines, fmt.Sprintf("| `%s` | %s | %s | %s |", name, strings.Join(slices.Sorted(maps.Keys(labels)), ", "),
			strings.ToLower(f.GetType().String()), f.GetHelp()))
	}
	table := strings.Join(lines, "\n") + "\n"
	before, rest, ok := strings.Cut(readFile(t, page), begin)
	old, after, ok2 := strings.Cut(rest, end)
	switch {
	case !ok || !ok2:
		t.Fatalf("%s has no place for the table, between %q and %q", page, begin, end)
	case *update:
		if err := os.WriteFile("../../"+page, []byte(before+begin+table+end+after), 0o644); err != nil {
			t.Fatal(err)
		}
	case old != table:
		t.Errorf("the table of %s is out of date: go test ./admin/metrics -run Table -update", page)
	}
}

// TestNames finds metrics in alerts, dashboard and docs that no server has.
func TestNames(t *testing.T) {
	families := scrape(t, full(t), ".*")
	for _, path := range []string{"scripts/monitoring/alerts.yml", "scripts/monitoring/alerts_test.yml", "scripts/monitoring/grafana.json", "docs/alerts.md"} {
		names := regexp.MustCompile(`\bqserver_\w+`).FindAllString(readFile(t, path), -1)
		if len(names) == 0 {
			t.Errorf("%s names no metric", path)
		}
		for _, name := range names {
			if families[name] == nil && families[strings.TrimSuffix(name, "_bucket")] == nil {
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
