//go:build e2e

package system

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"qserver/e2e/support/harness"
)

// drill takes a server through one alert and its runbook. Its queue is called NAME, as in the runbooks.
type drill struct {
	*harness.Process
	t      *testing.T
	alert  string
	before samples  // from before the fault
	values []string // pairs of a runbook's placeholder and its value

	relay *harness.Process // of an outbox; it is scraped too
	idle  time.Duration    // simulated time that passes after a scrape, in addition to the usual
}

// samples are the values of one scrape, by series.
type samples map[string]float64

func (d *drill) watch(p *harness.Process) {
	d.Process = p
	d.before = d.scrape()
}

// node starts a server that keeps its addresses across restarts.
func (d *drill) node(args ...string) *harness.Process {
	return harness.StartNode(d.t, append(args, "-admin", harness.FreeAddress(d.t), "-drain", "0s")...)
}

// production starts the production set-up. Commands and clients go through a follower, and scrapes reach every node.
func (d *drill) production() {
	d.watch(harness.StartProduction(d.t).Follower())
}

// pair watches a new master, and returns its slave.
func (d *drill) pair(slaveArgs ...string) *harness.Process {
	master := d.node("-sid", "1")
	slave := d.node(append(slaveArgs, "-sid", "2", "-mhost", "127.0.0.1", "-mport", master.HTTPPort())...)
	d.watch(master)
	d.shows("qserver status", `slave +2.*following`)
	return slave
}

// replicated waits until another server has the watched one's records.
func (d *drill) replicated(to *harness.Process) {
	const lsn = `qserver_log_lsn{job="qserver",}`
	want, other := d.scrape()[lsn], drill{Process: to, t: d.t}
	harness.Eventually(d.t, "the replica has caught up", func() bool { return other.scrape()[lsn] >= want })
}

func (d *drill) send(lines ...string) { d.Talk(d.t, strings.Join(lines, "\r\n")+"\r\nquit\r\n") }

func (d *drill) put(jobs ...string) {
	d.PipeTo(d.t, strings.Join(jobs, "\n"), "put", "NAME", "-lines")
}

// holdGroup watches a new server, on which job b of the ordered group g waits for the retry of job a.
func (d *drill) holdGroup() {
	d.watch(d.node())
	const set = "set NAME/group=g/group_limit=ordered 0 0 1"
	d.send(set, "a", set, "b", "get NAME", "set NAME/fail/delay=3600 0 0 4", "boom")
}

// delivers takes and acks exactly these jobs.
func (d *drill) delivers(jobs ...string) {
	d.t.Helper()
	c := d.Connect(d.t)
	defer c.Close()
	for _, job := range jobs {
		c.WantSoon("NAME", job)
		c.Do("delete NAME\r\n", "DELETED")
	}
}

// run runs a command line of qserver against the watched server, and returns all that it prints.
func (d *drill) run(command string) (string, error) {
	args := strings.Fields(command)[1:]
	for i, arg := range args {
		args[i] = strings.NewReplacer(d.values...).Replace(arg)
	}
	out, err := d.Run(d.t, args...)
	return out + harness.ErrText(err), err
}

func (d *drill) do(command string) {
	d.t.Helper()
	if out, err := d.run(command); err != nil {
		d.t.Fatalf("%s: %s", command, out)
	}
}

// shows waits until the output of a command matches a pattern.
func (d *drill) shows(command, pattern string) {
	d.t.Helper()
	harness.Await(d.t, command+" shows "+pattern, func() error {
		if out, _ := d.run(command); !regexp.MustCompile(pattern).MatchString(out) {
			time.Sleep(200 * time.Millisecond) // each try starts a process
			return fmt.Errorf("it printed:\n%s", out)
		}
		return nil
	})
}

// quoted returns a command that the alert's runbook must contain.
func (d *drill) quoted(command string) string {
	d.t.Helper()
	_, runbook, _ := strings.Cut(runbooks(d.t), "\n## "+d.alert+"\n")
	if runbook, _, _ = strings.Cut(runbook, "\n## "); !strings.Contains(runbook, "`"+command+"`") {
		d.t.Errorf("the runbook does not have %q", command)
	}
	return command
}

func (d *drill) check(command, pattern string) {
	d.t.Helper()
	d.shows(d.quoted(command), pattern)
}

func (d *drill) fix(command string) {
	d.t.Helper()
	d.do(d.quoted(command))
}

func runbooks(t *testing.T) string {
	page, err := os.ReadFile("../../docs/alerts.md")
	if err != nil {
		t.Fatal(err)
	}
	return string(page)
}

var sampleLine = regexp.MustCompile(`(?m)^(qserver_\w+)(?:\{(.*)\})? (\S+)$`)

// scrape reads the watched server's metrics or, on the production set-up, those of all nodes as the user prometheus.
func (d *drill) scrape() samples {
	s := samples{}
	if d.relay != nil {
		s.add(d.t, d.relay, `job="qserver-relay",`, "")
	}
	if d.Production == nil {
		s.add(d.t, d.Process, `job="qserver",`, "")
		return s
	}

	for _, node := range d.Production.Nodes {
		s.add(d.t, node, fmt.Sprintf(`job="qserver",instance=%q,`, node.HTTP), d.Production.Password("prometheus"))
	}
	return s
}

// add scrapes one server. labels are those of the target, each followed by a comma.
func (s samples) add(t *testing.T, p *harness.Process, labels, token string) {
	up := "up{" + labels + "}"
	if !p.Running() {
		s[up] = 0
		return
	}
	s[up] = 1

	status, body := requestAs(t, p, token, "GET", "/metrics?queue=NAME", "")
	if status != http.StatusOK {
		t.Fatalf("a scrape of %s got %d %s, want 200", p.HTTP, status, body)
	}
	for _, m := range sampleLine.FindAllStringSubmatch(body, -1) {
		if !strings.HasSuffix(m[1], "_bucket") {
			s[m[1]+"{"+labels+m[2]+"}"], _ = strconv.ParseFloat(m[3], 64)
		}
	}
}

// requestAs returns the response to an HTTP request, without the body if that is an event stream.
func requestAs(t *testing.T, p *harness.Process, token, method, path, body string) (status int, text string) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), method, p.URL(path), strings.NewReader(body))
	noError(t, err)
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}

	response, err := p.HTTPClient().Do(r)
	noError(t, err)
	defer response.Body.Close()
	if strings.HasPrefix(response.Header.Get("Content-Type"), "text/event-stream") {
		return response.StatusCode, ""
	}

	all, err := io.ReadAll(response.Body)
	noError(t, err)
	return response.StatusCode, string(all)
}

// fires waits until the alert would fire if the server stayed as it is.
func (d *drill) fires() {
	d.t.Helper()
	harness.Await(d.t, "the alert fires", func() error { return d.evaluate(d.before, d.scrape(), "70m", 1) })
}

// clears waits until the alert would end if nothing more happened.
func (d *drill) clears() {
	d.t.Helper()
	harness.Await(d.t, "the alert clears", func() error {
		now := d.scrape()
		return d.evaluate(now, now, "1m", 0)
	})
}

// shippedRule returns a rule file with only the drill's alert. Evaluating the others would take most of promtool's time.
func (d *drill) shippedRule() ([]byte, error) {
	text, err := os.ReadFile("../../scripts/monitoring/alerts.yml")
	if err != nil {
		return nil, err
	}
	var file struct {
		Groups []struct {
			Name  string
			Rules []map[string]any
		}
	}
	if err := yaml.Unmarshal(text, &file); err != nil {
		return nil, err
	}
	for i, group := range file.Groups {
		file.Groups[i].Rules = slices.DeleteFunc(group.Rules, func(rule map[string]any) bool { return rule["alert"] != d.alert })
	}
	return yaml.Marshal(file)
}

// evaluate runs the shipped rule over two scrapes, stretched to 20 and 70 minutes. In the second period ages grow with the clock,
// and counters keep rising if they have risen. want is 1 if the alert must have fired within the final window, and otherwise 0.
func (d *drill) evaluate(before, now samples, window string, want int) error {
	rule, err := d.shippedRule()
	if err != nil {
		return err
	}
	type object = map[string]any
	var input []object
	for series, v := range now {
		name, _, _ := strings.Cut(series, "{")
		if !bytes.Contains(rule, []byte(name)) {
			continue
		}
		first, step := "_x20", 0.0
		if old, ok := before[series]; ok {
			first = fmt.Sprintf("%fx19", old)
		}
		switch {
		case v == 0:
		case strings.HasSuffix(name, "_timestamp_seconds"):
			v += float64(20*60 - time.Now().Unix())
		case strings.HasSuffix(name, "_seconds"):
			step = 60
		case strings.HasSuffix(name, "_total"):
			step = max(0, v-before[series])
		}
		input = append(input, object{"series": series, "values": fmt.Sprintf("%s %f+%fx%.0f", first, v, step, 70+d.idle.Minutes())})
	}
	rules := filepath.Join(d.t.TempDir(), "rules.yml")
	if err := os.WriteFile(rules, rule, 0o600); err != nil {
		return err
	}
	query := object{"eval_time": (90*time.Minute + d.idle).String(), "exp_samples": []object{{"labels": "{}", "value": want}},
		"expr": fmt.Sprintf(`max(max_over_time(ALERTS{alertname=%q,alertstate="firing"}[%s])) or vector(0)`, d.alert, window)}
	text, err := json.Marshal(object{"rule_files": []string{rules},
		"tests": []object{{"interval": "1m", "input_series": input, "promql_expr_test": []object{query}}}})
	if err != nil {
		return err
	}
	file := filepath.Join(d.t.TempDir(), "test.yml")
	if err := os.WriteFile(file, text, 0o600); err != nil {
		return err
	}
	if out, err := exec.CommandContext(d.t.Context(), "promtool", "test", "rules", file).CombinedOutput(); err != nil {
		time.Sleep(time.Second) // each try starts a process
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}
