package client

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/e2e/support/golden"
)

func TestMain(m *testing.M) {
	time.Local = time.UTC // for the golden files
	os.Exit(m.Run())
}

// fakeServer answers as admin/api/openapi.yaml describes, from testdata/answers.json: the answer to a request has its method and address as key. A
// key ends before the query if any will do. STATE in an answer stands for the requested state.
type fakeServer struct {
	t       *testing.T
	answers map[string]json.RawMessage
	asked   bytes.Buffer // changes that were asked for
}

func (f *fakeServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		f.t.Error(err)
	}
	if r.Method != http.MethodGet {
		fmt.Fprintf(&f.asked, "> %s %s %s\n", r.Method, r.URL.RequestURI(), bytes.TrimSpace(body))
	}
	key := r.Method + " " + r.URL.RequestURI()
	answer, ok := f.answers[key]
	if !ok {
		key, _, _ = strings.Cut(key, "?")
		answer, ok = f.answers[key]
	}
	var refused struct{ Count *int64 }
	var action struct{ Expect *int64 }
	switch {
	case !ok:
		w.WriteHeader(http.StatusNotFound)
		fmt.Fprintf(w, `{"error": "no answer for %s", "code": "not_found", "applied": "no"}`, key)
		return
	case json.Unmarshal(answer, &refused) == nil && refused.Count != nil && json.Unmarshal(body, &action) == nil && action.Expect != nil && *action.Expect != *refused.Count:
		w.WriteHeader(http.StatusConflict)
		answer = fmt.Appendf(nil, `{"error": "%d messages match, not %d", "count": %d, "code": "selection_outdated", "applied": "no"}`,
			*refused.Count, *action.Expect, *refused.Count)
	case bytes.HasPrefix(answer, []byte(`{"error": "user `)):
		w.WriteHeader(http.StatusForbidden)
	case answer[0] == '"': // no JSON, but text
		var text string
		if err := json.Unmarshal(answer, &text); err != nil {
			f.t.Error(err)
		}
		answer = []byte(text)
	}
	state := strings.Replace(r.URL.Query().Get("state"), "live", "ready", 1)
	w.Write(bytes.ReplaceAll(answer, []byte("STATE"), []byte(state)))
}

func startFake(t *testing.T) (*fakeServer, string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata", "answers.json"))
	if err != nil {
		t.Fatal(err)
	}
	f := &fakeServer{t: t}
	if err := json.Unmarshal(text, &f.answers); err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(f)
	t.Cleanup(server.Close)
	return f, server.Listener.Addr().String()
}

// runCommand returns what a command prints, what it asks to change, and its error.
func runCommand(t *testing.T, line ...string) string {
	t.Helper()
	return runWithAnswers(t, nil, line...)
}

// runWithAnswers is runCommand with answers that take precedence over those of testdata/answers.json.
func runWithAnswers(t *testing.T, answers map[string]json.RawMessage, line ...string) string {
	t.Helper()
	f, address := startFake(t)
	maps.Copy(f.answers, answers)
	all := Commands()
	c := all[slices.IndexFunc(all, func(c cli.Command) bool { return c.Name == line[0] })]
	var out bytes.Buffer
	err := c.Run(t.Context(), line[1:], []string{"QSERVER_ADMIN=" + address, "USER=ann"}, &out, &out)
	text := f.asked.String() + out.String()
	if err != nil {
		text += fmt.Sprintf("exit code %d: %v\n", cli.ExitCode(err), err)
	}
	host, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	return strings.NewReplacer(address, "SERVER", "ann@"+host, "ann@HOST").Replace(text)
}

// TestCommands holds what each command asks and prints in one golden file.
func TestCommands(t *testing.T) {
	var all strings.Builder
	for _, line := range [][]string{
		{"queues"},
		{"queues", "mail.*", "-sort", "trouble", "-n", "1"},
		{"queues", "-json", "-n", "1"},
		{"queue", "mail"},
		{"queue", "mail", "-json"},
		{"queue", "bill"},
		{"queue", "nothing"},
		{"peek", "mail"},
		{"peek", "mail", "-json", "-n", "1"},
		{"peek", "mail", "-state", "reserved"},
		{"peek", "mail", "-state", "delayed"},
		{"peek", "mail", "17"},
		{"peek", "mail", "17", "-raw"},
		{"peek", "mail", "-raw"},
		{"peek", "mail", "-state", "all", "-filter", "bob", "-raw"},
		{"peek", "mail", "-state", "delayed", "-raw"},
		{"peek", "mail", "x"},
		{"put", "mail", "hello", "-delay", "90s", "-priority", "3"},
		{"put", "mail", "hello", "-json"},
		{"take", "mail"},
		{"take", "mail", "-raw", "-keep"},
		{"take", "mail", "-json"},
		{"take", "empty"},
		{"move", "mail", "mail.slow", "-filter", "news"},
		{"move", "mail", "mail.slow", "-yes"},
		{"move", "mail", "mail.slow", "-filter", ""},
		{"move", "mail", "mail.slow", "-state", "live"},
		{"move", "mail", "mail", "-group-limit", "1"},
		{"move", "mail", "mail", "-group-limit", "ordered", "-yes"},
		{"move", "mail", "mail", "-group-limit", "1", "-state", "delayed"},
		{"move", "mail", "slow", "-group-limit", "none", "-yes"},
		{"purge", "mail"},
		{"purge", "mail", "-yes"},
		{"redrive", "mail", "-delete", "-error", "Timeout"},
		{"redrive", "mail", "-delete", "-yes"},
		{"redrive", "mail", "-state", "reserved"},
		{"redrive", "mail", "-state", "reserved", "-id", "17"},
		{"dead"},
		{"dead", "-n", "1"},
		{"dead", "mail", "-error", "Timeout"},
		{"dead", "mail", "-messages", "-n", "1"},
		{"redrive", "mail", "-to", "mail.slow", "-error", "Timeout"},
		{"redrive", "mail", "-id", "5,6,5", "-json"},
		{"pause", "bill", "-reason", "deploy 42", "-for", "1h"},
		{"resume", "b*"},
		{"set"},
		{"set", "mail", "lease=30s"},
		{"set", "mail", "lease=30s", "-json"},
		{"cron", "list"},
		{"cron", "add", "report", "every 10m", "-queue", "mail", "-body", "x", "-priority", "3"},
		{"cron", "run", "report"},
		{"cron", "remove", "report", "-json"},
		{"mark", "shop 4.2"},
		{"cluster"},
		{"workers"},
		{"audit"},
		{"audit", "mail", "-json", "-n", "1"},
		{"queue", "hooks"},
		{"peek", "hooks", "-group", "a b"},
		{"peek", "hooks", "7", "-group", "a b"},
		{"peek", "hooks", "-group", "a b", "-raw"},
		{"put", "mail", "hello", "-group", "a b", "-group-limit", "3"},
		{"put", "mail", "hello", "-group", "a b", "-group-limit", "0"},
		{"move", "hooks", "slow", "-group", "a b"},
		{"move", "hooks", "slow", "-group", ""},
		{"dead", "hooks", "-group", "a b"},
		{"dead", "-group", "a b"},
		{"redrive", "hooks", "-group", "a b"},
		{"retries", "hooks", "-group", "a b", "-now"},
		{"purge", "hooks", "-group", "a b", "-yes"},
		{"put", "hooks", "hello", "-key", "k 1", "-unique"},
		{"put", "hooks", "-key", "k 1", "-lines"},
		{"peek", "hooks", "-key", "k 1", "-group", "a b", "-raw"},
		{"cancel", "hooks", "k 1"},
		{"cancel", "hooks", "gone"},
		{"cancel", "hooks", ""},
		{"cancel", "hooks"},
		{"cancel", "hooks", "k", "-id", "7"},
		{"cancel", "hooks", "-id", "7", "-id", "8"},
		{"top"},
		{"top", "-json"},
	} {
		fmt.Fprintf(&all, "$ qserver %s\n%s\n", strings.Join(line, " "), runCommand(t, line...))
	}
	golden.Equal(t, "commands.txt", []byte(all.String()))
}

// TestPutLines enqueues the lines of a file in parts, with and without an end of its last line.
func TestPutLines(t *testing.T) {
	var parts []int
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var ids []int
		for d := json.NewDecoder(r.Body); ; {
			var m newMessage
			if err := d.Decode(&m); err != nil {
				break
			}
			if string(m.Base64) == "wrong" {
				w.WriteHeader(http.StatusBadRequest)
				fmt.Fprintf(w, `{"error": "line %d: wrong; the messages before it are stored", "code": "invalid", "applied": "partly", "ids": %s}`, len(ids)+1, mustJSON(ids))
				return
			}
			ids = append(ids, len(ids))
		}
		parts = append(parts, len(ids))
		fmt.Fprintf(w, `{"ids": %s}`, mustJSON(ids))
	}))
	defer server.Close()
	for _, tt := range []struct{ name, in, want string }{
		{"none", "", "[] 0 messages enqueued in mail\n"},
		{"an empty line is a message", "a\n\nb\n", "[3] 3 messages enqueued in mail\n"},
		{"the last line has no end", "a\nb", "[2] 2 messages enqueued in mail\n"},
		{"two parts", strings.Repeat("a\n", batchLines+5), "[10000 5] 10005 messages enqueued in mail\n"},
		{"large lines", strings.Repeat(strings.Repeat("a", batchBytes/2)+"\n", 3), "[2 1] 3 messages enqueued in mail\n"},
		{"a mistake in the second part", strings.Repeat("a\n", batchLines+1) + "wrong\n",
			"[10000] SERVER: line 10002: wrong; the messages before it are stored; to resume at line 10002: tail -n +10002 FILE | qserver put -lines …; " +
				"if the input already came from tail -n +N, repeat that command with 10001 added to N instead"},
	} {
		parts = nil
		var out strings.Builder
		address := server.Listener.Addr().String()
		r := remote.NewServer(cli.NewFlags("put"), []string{"QSERVER_ADMIN=" + address})
		sender := lineSender{target: httpTarget{server: r, queue: "mail"}, queue: "mail", stdout: &out, stderr: io.Discard}
		if err := sender.run(t.Context(), fileWith(t, tt.in)); err != nil {
			out.WriteString(err.Error())
		}
		if got := strings.ReplaceAll(fmt.Sprintf("%v %s", parts, out.String()), address, "SERVER"); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func mustJSON(v any) string {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return strings.ReplaceAll(string(b), "null", "[]")
}

// TestChanged shows that nothing is done, and why, if messages are more or fewer than somebody was told.
func TestChanged(t *testing.T) {
	f, address := startFake(t)
	r := remote.NewServer(cli.NewFlags("move"), []string{"QSERVER_ADMIN=" + address})
	body := bulkRequest{Do: "move", State: "ready", To: "b", Expect: new(int64(11))}
	var out strings.Builder
	c := bulkCommand{server: r, queue: "mail", stdout: &out, stderr: &out}
	err := c.perform(t.Context(), &body, 11)
	const want = "nothing was changed: the selection now has 12 messages; run the command again, or pass -yes to skip this check"
	if err == nil || err.Error() != want || cli.ExitCode(err) != cli.ExitNotDone || out.Len() > 0 {
		t.Errorf("got %q, %v, want %q; asked:\n%s", out.String(), err, want, f.asked.String())
	}
}
