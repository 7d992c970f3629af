//go:build e2e

package system

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/admin/routes"
	"qserver/e2e/support/harness"
)

// TestProductionOffersAllOfASingleServer gives both the same jobs, and requires the single server's endpoints, JSON
// fields and statistics through a follower. Metrics are not forwarded, so it requires those from the leader.
func TestProductionOffersAllOfASingleServer(t *testing.T) {
	t.Parallel()
	flags := []string{"-job-log", "64MiB", "-pprof", "-allow-flush-all"}
	production := harness.StartProduction(t, flags...)
	follower := production.Follower()
	single := harness.StartNode(t, flags...)
	single.MustRun(t, "apply", "-yes", production.File("queues.yaml"))
	for _, s := range []*harness.Process{single, follower} {
		runSampleJobs(t, s)
	}

	awaitSameNames(t, "metrics", single, production.Leader(), func(s *harness.Process) []string {
		return regexp.MustCompile(`(?m)^\w+(\{.*\})?`).FindAllString(string(s.Fetch(t, "/metrics?queue=.*")), -1)
	})
	harness.Await(t, "the metrics' values", func() error { return compareMetrics(t, production.Leader(), single) })
	awaitSameNames(t, "stats", single, follower, func(s *harness.Process) []string {
		return regexp.MustCompile(`(?m)^STAT \S+`).FindAllString(s.Talk(t, "stats\r\nstats queues\r\nquit\r\n"), -1)
	})

	// A follower is ready only after its first probe of the leader.
	harness.Await(t, "the follower is ready", func() error { return follower.GetJSON("/readyz", new(any)) })

	var changes, purges []routes.Route
	for _, route := range routes.Table {
		switch {
		case route.Has(routes.SecretOnly | routes.NeverAnonymous): // these concern the topology, which differs
		case slices.Contains([]string{"/login", "/logout", "/static/{file...}"}, route.Path): // see e2e/dashboard
		case route.Handler == routes.Manual: // it has no data
		case route.Path == "/rpc/clear":
			purges = append(purges, route)
		case route.Has(routes.Mutates):
			changes = append(changes, route)
		default:
			awaitSameNames(t, route.Path, single, follower, func(s *harness.Process) []string { return callRoute(t, s, route) })
		}
	}

	// Changes are compared only once. Some respond with the queue, which gains a field whenever its server first samples it.
	harness.Eventually(t, "the cluster has a history of q", func() bool { return follower.API(t, "GET queues/q", nil)["hour"] != nil })
	for _, route := range append(changes, purges...) {
		if err := lacksNames(callRoute(t, follower, route), callRoute(t, single, route)); err != nil {
			t.Errorf("%s %s: %v", route.Methods[0], route.Path, err)
		}
	}
}

// runSampleJobs leaves a framework's jobs in the queue q with every outcome. Message 1 is a dead letter.
func runSampleJobs(t *testing.T, s *harness.Process) {
	const job = `{"job_class":"ChargeCard","job_id":"1","arguments":[]}`
	c := s.Connect(t)
	defer c.Close()
	put := func(key string) { c.Do(fmt.Sprintf("set %s 0 0 %d\r\n%s\r\n", key, len(job), job), "STORED") }

	for _, outcome := range []string{"bury", "ack", "delay=3600"} {
		const measurable = 5 * time.Millisecond // waits and runs are counted in whole milliseconds
		put("q")
		time.Sleep(measurable)
		c.WantSoon("q", job)
		time.Sleep(measurable)
		c.Do("set q/fail/"+outcome+" 0 0 4\r\nboom\r\n", "STORED")
	}
	put("q")
	c.WantSoon("q", job)
	c.Do("delete q\r\n", "DELETED")
	put("q")
	put("q/group=g")
	put("q/key=k/delay=3600")

	put("other")
	s.API(t, "POST queues/other/actions", map[string]string{"do": "delete", "state": "ready"})

	for _, name := range []string{"kept", "removed"} {
		s.API(t, "PUT cron/"+name, json.RawMessage(sampleBodies["{job}"]))
		put("q/callback=" + name)
		put("q/delay=3600/join=" + name)
	}

	put("paused/callback=refused")
	s.API(t, "POST queues/paused/pause", map[string]string{"what": "enqueue"})
	c.Do("delete paused/callback=refused/close\r\n", "DELETED")
}

var (
	// The values of these series depend on timing or on the server's own traffic, so only their being 0 must agree.
	inexactMetrics = regexp.MustCompile(`^(go|process)_|_(seconds|bytes)(_total|_sum)?\b|` +
		`^qserver_(checkpoints_total|commit_seconds_count|connections_limit|log_lsn|syncs_total)$`)

	// These can be 0 on either server alone, depending on the machine's load.
	incidentalMetrics = regexp.MustCompile(`_bucket\b|^go_gc_`)
)

// compareMetrics returns an error with each series of the single server that has another value on the leader.
func compareMetrics(t *testing.T, leader, single *harness.Process) error {
	valuesOf := func(s *harness.Process) map[string]string {
		values := make(map[string]string)
		for _, line := range regexp.MustCompile(`(?m)^(\w.*) (\S+)$`).FindAllStringSubmatch(string(s.Fetch(t, "/metrics?queue=.*")), -1) {
			values[line[1]] = line[2]
			if line[2] != "0" && inexactMetrics.MatchString(line[1]) {
				values[line[1]] = "not 0"
			}
		}
		return values
	}

	ofLeader, ofSingle := valuesOf(leader), valuesOf(single)
	if got := ofSingle["qserver_waiting_callbacks"]; got != "1" {
		return fmt.Errorf("the single server has %q waiting callbacks, want 1", got)
	}

	var differences []error
	for _, series := range slices.Sorted(maps.Keys(ofSingle)) {
		if got, want := ofLeader[series], ofSingle[series]; got != want && !incidentalMetrics.MatchString(series) {
			differences = append(differences, fmt.Errorf("%s is %s on the leader, and %s on a single server", series, got, want))
		}
	}
	return errors.Join(differences...)
}

// sampleBodies and sampleQueries have the input of the routes that need some, by the last segment of their path.
var (
	sampleBodies = map[string]string{
		"settings": `{"max_items": 100}`,
		"pause":    `{}`,
		"messages": `{"body": "a"}`,
		"take":     `{"lease": "1h"}`,
		"ack":      `{"receipts": [999]}`,
		"requeue":  `{"receipts": [999]}`,
		"fail":     `{"receipts": [999]}`,
		"actions":  `{"do": "redrive"}`,
		"marks":    `{"text": "deploy"}`,
		"{job}":    `{"queue": "q", "line": "0 0 29 2 *", "body": "a"}`,
	}
	sampleQueries = map[string]string{
		"keys":    "?key=k",
		"search":  "?search=ChargeCard",
		"queue":   "?name=q",
		"class":   "?name=q&class=ChargeCard",
		"message": "?name=q&id=1",
	}
)

// callRoute returns the status of a route's response, and the paths of its JSON fields.
func callRoute(t *testing.T, s *harness.Process, route routes.Route) []string {
	method := route.Methods[0]
	job := "kept"
	if method == "DELETE" {
		job = "removed"
	}
	id := "1"
	if route.Path == "/api/v1/actions/{id}" {
		var list struct{ Actions []struct{ ID string } }
		noError(t, json.Unmarshal(s.Fetch(t, "/api/v1/actions"), &list))
		id = list.Actions[0].ID
	}
	queue := "q"
	if strings.HasSuffix(route.Path, "/running/{id}") {
		queue = "busy"
		ids := s.API(t, "POST queues/busy/messages", json.RawMessage(sampleBodies["messages"]))["ids"]
		id = fmt.Sprint(ids.([]any)[0])
		s.API(t, "POST queues/busy/take", json.RawMessage(sampleBodies["take"]))
	}

	target := strings.NewReplacer("{name}", queue, "{name...}", "q", "{id}", id, "{pattern}", "q*", "{job}", job,
		"{batch}", job, "{profile}", "goroutine").Replace(route.Path)
	last := path.Base(route.Path)
	body := ""
	if route.TakesBody() {
		body = sampleBodies[last]
	}

	status, text := requestAs(t, s, "", method, target+sampleQueries[last], body)
	if status >= http.StatusMultipleChoices {
		t.Errorf("%s %s: got %d %s, want success", method, s.URL(target), status, text)
	}

	var value any
	_ = json.Unmarshal([]byte(text), &value) // other formats have no fields
	return append(jsonPaths("", value), fmt.Sprint("status ", status))
}

// jsonPaths leaves out times and rates, which a response may omit when they happen to be zero.
func jsonPaths(prefix string, value any) (paths []string) {
	switch value := value.(type) {
	case map[string]any:
		for name, field := range value {
			if strings.HasSuffix(name, "_ms") || strings.HasSuffix(name, "_per_s") {
				continue
			}
			paths = append(paths, prefix+"."+name)
			paths = append(paths, jsonPaths(prefix+"."+name, field)...)
		}
	case []any:
		for _, item := range value {
			paths = append(paths, jsonPaths(prefix, item)...)
		}
	}
	return paths
}

// awaitSameNames waits until the node lists all that the single server does. Some figures appear only with the next
// sample of the history.
func awaitSameNames(t *testing.T, what string, single, node *harness.Process, list func(*harness.Process) []string) {
	t.Helper()
	harness.Await(t, what, func() error { return lacksNames(list(node), list(single)) })
}

func lacksNames(ofCluster, ofSingle []string) error {
	missing := slices.DeleteFunc(ofSingle, func(name string) bool { return slices.Contains(ofCluster, name) })
	if len(missing) > 0 {
		return fmt.Errorf("the cluster lacks %q, which a single server has", missing)
	}
	return nil
}
