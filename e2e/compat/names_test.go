//go:build e2e

package compat

import (
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/bradfitz/gomemcache/memcache"
	"go.yaml.in/yaml/v3"

	"qserver/e2e/support/golden"
	"qserver/e2e/support/harness"
)

// names holds what programs rely on, by source: the status and fields of a response, the keys of stats, the labels of a metric.
type names map[string][]string

func (n names) add(source, name string) {
	if i, found := slices.BinarySearch(n[source], name); !found {
		n[source] = slices.Insert(n[source], i, name)
	}
}

// addJSON adds the path and type of every value in a document, and reports whether it is JSON.
func (n names) addJSON(source string, document []byte) bool {
	var walk func(path string, v any)
	walk = func(path string, v any) {
		switch v := v.(type) {
		case map[string]any:
			for key, field := range v {
				walk(path+"."+key, field)
			}
		case []any:
			for _, element := range v {
				walk(path+"[]", element)
			}
		case float64:
			n.add(source, path+":number")
		case string, bool:
			n.add(source, fmt.Sprintf("%s:%T", path, v))
		}
	}
	var v any
	err := json.Unmarshal(document, &v)
	walk("", v)
	return err == nil
}

// addJSONDocuments is addJSON for the output of a command, which may print several documents.
func (n names) addJSONDocuments(t *testing.T, source, output string) {
	for documents := json.NewDecoder(strings.NewReader(output)); documents.More(); {
		var document json.RawMessage
		must(t, documents.Decode(&document))
		n.addJSON(source, document)
	}
}

func (n names) addMatches(source, pattern, text string) {
	for _, match := range regexp.MustCompile("(?m)"+pattern).FindAllStringSubmatch(text, -1) {
		n.add(source, match[1])
	}
}

// addResponse adds nothing if the request fails.
func (n names) addResponse(role string, s *server, request string) {
	status, body := s.request(request)
	if status/100 != 2 {
		return
	}
	source := role + " " + strings.Join(strings.Fields(request)[:2], " ")
	n.add(source, fmt.Sprint(status))
	if !n.addJSON(source, body) && strings.Contains(source, " /rpc/") {
		n.addMatches(source, `^(\w+)\t`, string(body))
	}
}

// addMonitoring adds what depends on the server's role.
func (n names) addMonitoring(role string, s *server) {
	for _, path := range []string{"/api/v1/status", "/api/v1/replication", "/api/v1/cluster", "/rpc/report"} {
		n.addResponse(role, s, "GET "+path)
	}
	n.addMatches(role+" stats", `^STAT (\S+)`, s.talk("stats"))
	n.addMetrics(s)
}

func (n names) addMetrics(s *server) {
	_, metrics := s.request("GET /metrics?queue=.*")
	for _, m := range regexp.MustCompile(`(?m)^(?:# TYPE )?(qserver_\w+)(.*)`).FindAllStringSubmatch(string(metrics), -1) {
		n.addMatches("metric "+m[1], `^ ([a-z]+)$`, m[2])
		n.addMatches("metric "+m[1], `[{,](\w+=)"`, m[2])
	}
}

// addSpec adds the operations of the OpenAPI spec with their parameters and fields. These include fields that appear only in states
// which observe does not reach.
func (n names) addSpec(t *testing.T, document []byte) {
	var spec map[string]any
	must(t, yaml.Unmarshal(document, &spec))
	var walk func(source, path string, v any)
	walk = func(source, path string, v any) {
		list, _ := v.([]any)
		for _, element := range list {
			walk(source, path, element)
		}
		object, _ := v.(map[string]any)
		if object["in"] == "query" {
			n.add(source, fmt.Sprint("?", object["name"]))
		}
		for key, child := range object {
			switch key {
			case "$ref":
				var target any = spec
				for _, step := range strings.Split(child.(string), "/")[1:] {
					target = target.(map[string]any)[step]
				}
				walk(source, path, target)
			case "properties":
				for name, schema := range child.(map[string]any) {
					n.add(source, path+"."+name)
					walk(source, path+"."+name, schema)
				}
			case "requestBody":
				walk(source, "request", child)
			default:
				walk(source, path, child)
			}
		}
	}
	for path, item := range spec["paths"].(map[string]any) {
		item := item.(map[string]any)
		for method, operation := range item {
			if _, ok := operation.(map[string]any); ok {
				source := "spec " + strings.ToUpper(method) + " " + path
				n.add(source, "exists")
				walk(source, "", []any{item["parameters"], operation})
			}
		}
	}
}

// addCommands adds the verbs of the subcommands that have some, and the fields that subcommands print with -json.
func (n names) addCommands(t *testing.T, binary string, s *server) {
	for _, command := range []string{"cluster", "cron", "completion"} {
		n.addMatches("qserver help "+command, `qserver `+command+` ([a-z]+)\b`, mustRun(t, binary, "help", command))
	}
	harness.Eventually(t, "the retries", func() bool {
		return strings.Count(string(s.mustRequest("GET /api/v1/retries")), "HTTP 503") >= len(halves)
	})
	for _, command := range []string{"queues", "queue tree.failed", "audit", "peek tree.jobs", "dead", "dead tree.dead -messages",
		"retries", "retries tree.retried -messages", "set", "set tree.failed", "cron list", "put cli hello", "take cli", "pause cli", "resume cli",
		"purge cli -yes", "redrive tree.dead -yes", "move tree.dead cli -yes", "mark deploy"} {
		out := mustRun(t, binary, append(strings.Fields(command), "-json", "-admin", s.HTTP)...)
		n.addJSONDocuments(t, "qserver "+command, out)
	}
	file := filepath.Join(t.TempDir(), "backup")
	mustRun(t, binary, "backup", file, "-admin", s.HTTP)
	n.addJSON("qserver check FILE", []byte(mustRun(t, binary, "check", "-json", file)))
}

// requests are sent in this order to a server that has the content of fill.
const requests = `GET /healthz
GET /readyz
GET /api/v1/me
GET /api/v1/summary
GET /api/v1/queues?limit=1
GET /api/v1/queue?name=tree.jobs
GET /api/v1/queues/tree.jobs
GET /api/v1/queues/tree.jobs/messages?state=ready
GET /api/v1/queues/tree.jobs/messages/10
GET /api/v1/queues/tree.jobs/messages/10/body
GET /api/v1/queues/tree.jobs/count?state=ready
GET /api/v1/queues/tree.jobs/history
GET /api/v1/queues/tree.jobs/times
GET /api/v1/queues/tree.failed/messages?state=dead
GET /api/v1/queues/tree.failed/errors
GET /api/v1/queues/tree.failed/settings
GET /api/v1/queues/tree.dead/messages?state=dead
GET /api/v1/queues/tree.tagged/messages?state=reserved
GET /api/v1/queues/tree.retried/messages?state=retrying
GET /api/v1/queues/tree.retried/retries
GET /api/v1/queues/tree.limited/messages?state=reserved
GET /api/v1/queues/tree.held/groups
GET /api/v1/queues/tree.outcomes/failures
GET /api/v1/retries
GET /api/v1/errors
GET /api/v1/settings
GET /api/v1/history
GET /api/v1/workers
GET /api/v1/connections
GET /api/v1/logins
POST /api/v1/queues/web/messages {"body":"hello"}
POST /api/v1/queues/web/take
POST /api/v1/queues/web/ack {"receipts":[1]}
PATCH /api/v1/queues/web/settings {"max_deliveries":3}
POST /api/v1/queues/web/pause {"reason":"deploy"}
POST /api/v1/queues/web/resume
PATCH /api/v1/patterns/w*/settings {"max_deliveries":3}
GET /api/v1/patterns/w*/settings
POST /api/v1/patterns/w*/pause
POST /api/v1/patterns/w*/resume
POST /api/v1/queues/tree.failed/actions {"do":"redrive","expect":1}
GET /api/v1/actions
POST /api/v1/marks {"text":"deploy"}
GET /api/v1/marks
PUT /api/v1/cron/job {"queue":"web","line":"0 6 1 1 *","body":"hello"}
POST /api/v1/cron/job/run
POST /api/v1/cron/job/pause
POST /api/v1/cron/job/resume
GET /api/v1/cron/job
GET /api/v1/cron
DELETE /api/v1/cron/job
GET /api/v1/audit
POST /api/v1/backup
GET /
GET /queues
GET /queue?name=web
GET /message?queue=web&id=1
GET /retries
GET /dead
GET /recurring
GET /workers
GET /servers
GET /log
GET /classes
GET /job-log
GET /batches
GET /docs
GET /docs/batches
GET /login
GET /debug/pprof/cmdline
GET /rpc/void
GET /rpc/echo?key=value
GET /rpc/status
GET /rpc/ulog_list
POST /rpc/synchronize
POST /rpc/ulog_remove
POST /rpc/clear`

// observe runs a binary in every role, with the content of the previous release.
func observe(t *testing.T, binary string) names {
	n := make(names)
	master := newServer(t, t.TempDir(), "-sid", "1", "-min-slaves", "1", "-allow-flush-all", "-pprof").start(binary)
	slave := newSlave(t, t.TempDir(), master).start(binary)
	fill(t, master, previous)
	awaitSameRecords(t, master, slave)
	n.addMonitoring("master", master)
	n.addMonitoring("slave", slave)
	for _, command := range []string{"stats settings", "stats items", "stats queues"} {
		n.addMatches(command, `^STAT (\S+)`, master.talk(command))
	}
	n.addJSON("qserver status", []byte(mustRun(t, binary, "status", "-json", "-admin", master.HTTP)))
	for request := range strings.SplitSeq(requests, "\n") {
		n.addResponse("master", master, request)
	}
	s := newServer(t, recordedDir(t, previous, "stopped"), "-allow-flush-all").start(binary)
	n.addCommands(t, binary, s)
	n.addJobClasses(t, binary)
	n.addFormat5(t, binary, previous)
	n.addJSON("qserver check", []byte(mustRun(t, binary, "check", "-json", recordedDir(t, previous, "killed"))))
	for line := range strings.Lines(mustRun(t, binary, "ulog", "-json", recordedDir(t, previous, "killed"))) {
		n.addJSON("qserver ulog", []byte(line))
	}

	plain := newServer(t, t.TempDir(), "-key-options", "off").start(binary)
	must(t, plain.client().Set(&memcache.Item{Key: "a/b"}))
	n.addResponse("single", plain, "GET /api/v1/queues/a/b")
	n.addResponse("single", plain, "GET /api/v1/queues/a%2Fb")

	n.addSpec(t, master.mustRequest("GET /api/v1/openapi.yaml"))
	nodes := startCluster(t, binary, t.TempDir(), harness.NewCluster(t, 3).Peers)
	n.addMonitoring("leader", awaitLeader(t, binary, nodes))
	return n
}

// unstable matches "SOURCE NAME" for names whose presence depends on timing or on the operating system.
var unstable = regexp.MustCompile(`/rpc/report sys_|^master GET \S+(/history \.series|/workers \.(need|gone)|/summary \.problems)|` +
	`^(master|qserver) .*\.((problem(_since_ms)?|groups_full|held_groups|handled_per_s):|hour\[)`)

// redundant matches those that repeat others: the statistics of further queues, and the API's data that dashboard pages serve.
var redundant = regexp.MustCompile(`^stats queues queue_(log|tree\.[^j])|` +
	`^master GET /(queues|queue\?\S+|retries|dead|recurring|workers|servers|log|batches) \.`)

func (n names) text() (text []byte) {
	for _, source := range slices.Sorted(maps.Keys(n)) {
		stable := slices.DeleteFunc(slices.Clone(n[source]), func(name string) bool {
			return unstable.MatchString(source+" "+name) || redundant.MatchString(source+" "+name)
		})
		text = fmt.Appendf(text, "%s\t%s\n", source, strings.Join(stable, " "))
	}
	return text
}

func TestNamesStillExist(t *testing.T) {
	parallel(t)
	interfaceTest(t, func(t *testing.T, p promise) {
		if *golden.Update {
			record(t, previous, "names.txt", observe(t, previousBinary(t)).text())
		}

		got := observe(t, harness.Binary(t))
		for line := range strings.Lines(string(recorded(t, previous, "names.txt"))) {
			source, want, _ := strings.Cut(line, "\t")
			lost := slices.DeleteFunc(strings.Fields(want), func(name string) bool {
				return slices.Contains(got[source], name) || !p.coversName(source, name)
			})
			if len(lost) > 0 {
				t.Errorf("%s has lost %s", source, lost)
			}
		}
	})
}

var (
	// seriesSuffix matches what a histogram's series add to the name of their metric.
	seriesSuffix = regexp.MustCompile(`_(bucket|sum|count)$`)

	jsonType = regexp.MustCompile(`:(number|string|bool)$`)

	// sourceFact matches the names that describe their source as a whole, such as its HTTP status.
	sourceFact = regexp.MustCompile(`^(\d+|exists|counter|gauge|histogram|le=)$`)
)

// coversName reports whether a source must keep one of its recorded names.
func (p promise) coversName(source, name string) bool {
	metric, isMetric := strings.CutPrefix(source, "metric ")
	if isMetric && !p.covers(metric) && !p.covers(seriesSuffix.ReplaceAllString(metric, "")) {
		return false
	}

	endpoint, _, _ := strings.Cut(source, "?")
	if p.excuses(endpoint) {
		return false
	}
	return sourceFact.MatchString(name) || p.covers(jsonType.ReplaceAllString(name, ""))
}
