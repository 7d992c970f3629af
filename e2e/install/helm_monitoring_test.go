//go:build e2e

package install

import (
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"qserver/e2e/support/testmode"
)

// ruleTest is a case for promtool: the query must give these samples at the time, with a scrape every interval.
type ruleTest struct {
	interval, at, query string
	series              map[string]string
	want                map[string]float64
}

// run evaluates the case with the given rule files.
func (c ruleTest) run(t *testing.T, ruleFiles ...string) {
	testmode.NeedProgram(t, "promtool")
	type object = map[string]any
	var input, samples []object
	for series, values := range c.series {
		input = append(input, object{"series": series, "values": values})
	}
	for labels, value := range c.want {
		samples = append(samples, object{"labels": labels, "value": value})
	}

	text, err := yaml.Marshal(object{"rule_files": ruleFiles, "evaluation_interval": c.interval, "tests": []object{{
		"interval": c.interval, "input_series": input,
		"promql_expr_test": []object{{"expr": c.query, "eval_time": c.at, "exp_samples": samples}},
	}}})
	must(t, err)
	file := filepath.Join(t.TempDir(), "test.yml")
	write(t, file, string(text))

	if out, err := exec.CommandContext(t.Context(), "promtool", "test", "rules", file).CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

// chartRules writes the rules of a release to a file, and returns its path. It checks that the release's PodMonitor
// sets the job that they select.
func chartRules(t *testing.T, namespace, name string, flags ...string) string {
	t.Helper()
	args := append([]string{"template", name, chartDir(), "-n", namespace,
		"--set", "image=qserver,monitoring.enabled=true", "-s", "templates/monitoring.yaml"}, flags...)
	rendered, err := exec.CommandContext(t.Context(), runtimeProgram(t, "helm", "helm"), args...).Output()
	must(t, err)
	contains(t, string(rendered), fmt.Sprintf(`targetLabel: job, replacement: "%s/%s"`, namespace, name))

	path := filepath.Join(t.TempDir(), "rules.yml")
	for decoder := yaml.NewDecoder(strings.NewReader(string(rendered))); ; {
		var object struct {
			Kind string
			Spec map[string]any
		}
		if err := decoder.Decode(&object); errors.Is(err, io.EOF) {
			t.Fatal("the chart has no PrometheusRule")
		} else {
			must(t, err)
		}

		if object.Kind == "PrometheusRule" {
			text, err := yaml.Marshal(object.Spec)
			must(t, err)
			write(t, path, string(text))
			return path
		}
	}
}

// podSeries returns the name of a series of a pod of the release shop/qserver.
func podSeries(metric string, pod int, labels ...string) string {
	return fmt.Sprintf(`%s{job="shop/qserver", namespace="shop", instance="qserver-%d", %s}`, metric, pod, strings.Join(labels, ", "))
}

func TestChartAlerts(t *testing.T) {
	t.Parallel()
	files := []string{
		chartRules(t, "shop", "qserver", "--set", "backup.claim=backups"),
		chartRules(t, "shop", "other"),
		chartRules(t, "test", "qserver"),
	}

	// Two rules that fire with the same labels write one series, so only a release's rules alone show what they select.
	t.Run("ignores other releases", func(t *testing.T) {
		ruleTest{interval: "1m", at: "10m", query: `count by (alertname, job) (ALERTS)`,
			series: map[string]string{podSeries("up", 0): "0x10", podSeries("qserver_writable", 0): "0x10",
				podSeries("qserver_unreadable", 0, `stopped_queue="mail"`): "1x10"},
			want: map[string]float64{`{alertname="QserverNoPods", job="shop/other"}`: 1, `{alertname="QserverNoPods", job="test/qserver"}`: 1},
		}.run(t, files[1:]...)
	})

	const lastBackup = "qserver_last_backup_timestamp_seconds"
	for _, c := range []struct {
		name, interval, at, alert string
		series                    map[string]string
	}{
		{"no pods", "1m", "10m", "QserverNoPods", map[string]string{podSeries("up", 0): "1x5 stale"}},
		{"one pod down", "1m", "10m", "QserverDown", map[string]string{podSeries("up", 0): "0x10", podSeries("up", 1): "1x10"}},
		{"a selector with labels", "1m", "10m", "QserverQueueStopped",
			map[string]string{podSeries("up", 0): "1x10", podSeries("qserver_unreadable", 0, `stopped_queue="mail"`): "1x10"}},
		{"before the first night", "30m", "25h", "", map[string]string{podSeries("up", 0): "1x60", podSeries(lastBackup, 0): "0x60"}},
		{"no first backup", "30m", "27h", "QserverBackupsStopped", map[string]string{podSeries("up", 0): "1x60",
			podSeries(lastBackup, 0): "0x30 stale", podSeries(lastBackup, 1): "_x30 0x30"}},
		{"a recent backup", "30m", "27h", "", map[string]string{podSeries("up", 0): "1x60",
			podSeries("qserver_leads", 0): "1x60", podSeries(lastBackup, 0): "0x20 36000x40"}},
		{"no second backup", "30m", "27h", "QserverBackupsStopped", map[string]string{podSeries("up", 0): "1x60",
			podSeries("qserver_leads", 0): "1x60", podSeries(lastBackup, 0): "1x60"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			want := map[string]float64{}
			if c.alert != "" {
				want[fmt.Sprintf(`{alertname=%q, namespace="shop"}`, c.alert)] = 1
			}
			ruleTest{interval: c.interval, at: c.at, series: c.series, want: want,
				query: `count by (alertname, namespace) (ALERTS{alertstate="firing"})`}.run(t, files[0])
		})
	}
}

func TestKEDAQuery(t *testing.T) {
	t.Parallel()
	var scaled struct {
		Spec struct {
			Triggers []struct{ Metadata map[string]string }
		}
	}
	must(t, yaml.Unmarshal([]byte(blockWith(t, filepath.Join(checkout, "docs/deploying-workers.md"), "ScaledObject")), &scaled))
	trigger := scaled.Spec.Triggers[0].Metadata
	if trigger["ignoreNullValues"] != "false" {
		t.Error("KEDA would take a missing result for an empty queue")
	}

	leads := func(pod int) string { return podSeries("qserver_leads", pod) }
	jobs := func(pod int, state string) string {
		return podSeries("qserver_queue_messages", pod, `queue="mail"`, `state="`+state+`"`)
	}
	paused := podSeries("qserver_queue_paused", 0, `queue="mail"`)
	elsewhere := strings.NewReplacer("shop", "test").Replace

	const none = -1
	for name, c := range map[string]struct {
		want   float64
		series map[string]string
	}{
		"backlog": {43, map[string]string{leads(0): "1", leads(1): "0", paused: "0",
			jobs(0, "ready"): "40", jobs(0, "reserved"): "3", jobs(0, "delayed"): "500", jobs(0, "dead"): "600"}},
		"paused":           {3, map[string]string{leads(0): "1", paused: "1", jobs(0, "ready"): "40", jobs(0, "reserved"): "3"}},
		"removed queue":    {0, map[string]string{leads(0): "1", elsewhere(jobs(0, "ready")): "40"}},
		"no leader":        {none, map[string]string{leads(0): "1 0", jobs(0, "ready"): "40 stale", elsewhere(leads(0)): "1"}},
		"no pods":          {none, nil},
		"a deposed leader": {41, map[string]string{leads(0): "1", leads(1): "0 1", jobs(0, "ready"): "40", jobs(1, "ready"): "_ 41"}},
	} {
		t.Run(name, func(t *testing.T) {
			test := ruleTest{interval: "15s", at: "15s", query: trigger["query"], series: c.series}
			if c.want != none {
				test.want = map[string]float64{"{}": c.want}
			}
			test.run(t)
		})
	}
}
