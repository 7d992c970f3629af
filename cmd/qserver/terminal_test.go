package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf8"

	"qserver/cmd/qserver/client"
	"qserver/e2e/support/harness"
)

// terminal is a real one, by tmux.
type terminal struct {
	t      *testing.T
	socket string
}

// openTerminal runs a shell in a terminal of 80 × 24 characters. qserver is in its PATH and asks the HTTP port at admin.
func openTerminal(t *testing.T, admin string, shell ...string) *terminal {
	t.Helper()
	program := harness.Binary(t)
	dir, err := os.MkdirTemp("", "qserver") // not TempDir: the path of a socket must be short
	if err != nil {
		t.Fatal(err)
	}
	x := &terminal{t, filepath.Join(dir, "tmux")}
	t.Cleanup(func() {
		exec.Command("tmux", "-S", x.socket, "kill-server").Run()
		os.RemoveAll(dir)
	})
	environ := []string{"env", "-i", "TERM=screen-256color", "PS1=$ ", "LANG=C.UTF-8", "HOME=" + dir, "QSERVER_ADMIN=" + admin,
		"PATH=" + filepath.Dir(program) + ":" + os.Getenv("PATH"), "GORACE=" + os.Getenv("GORACE")}
	x.tmux(append(append([]string{"-u", "-f", "/dev/null", "new-session", "-d", "-x", "80", "-y", "24"}, environ...), shell...)...)
	return x
}

func (x *terminal) tmux(args ...string) string {
	x.t.Helper()
	out, err := exec.Command("tmux", append([]string{"-S", x.socket}, args...)...).CombinedOutput()
	if err != nil {
		x.t.Fatalf("tmux %q: %v: %s", args, err, out)
	}
	return string(out)
}

// types sends keys, by tmux's names: q, Enter, C-c.
func (x *terminal) types(keys ...string) {
	x.t.Helper()
	x.tmux(append([]string{"send-keys", "--"}, keys...)...)
}

// shows waits until the terminal shows all texts, and returns what it shows. One that begins with ! must be gone.
func (x *terminal) shows(texts ...string) (screen string) {
	x.t.Helper()
	defer func() {
		if x.t.Failed() {
			x.t.Logf("the terminal shows\n%s", screen)
		}
	}()
	harness.Eventually(x.t, fmt.Sprintf("the terminal shows %q", texts), func() bool {
		screen = x.tmux("capture-pane", "-p")
		for _, text := range texts {
			text, gone := strings.CutPrefix(text, "!")
			if strings.Contains(screen, text) == gone {
				return false
			}
		}
		return true
	})
	return screen
}

func TestApplyDoesNotWaitForATerminal(t *testing.T) {
	needTerminal(t)
	t.Parallel()
	x := openTerminal(t, busyPort(t), "bash", "--norc", "--noprofile")
	x.shows("$")
	x.types("qserver apply -yes -; echo status $?", "Enter")
	x.shows("add < FILE", "status 64")
}

// busyPort answers as an HTTP port with a few queues, one of them with a long name.
func busyPort(t *testing.T) string {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/api/v1/summary":
			io.WriteString(w, `{"queues": 2, "ready": 12, "problems": [{"kind": "no_worker", "level": "stop", "queue": "app:jobs", "ready": 12}]}`)
		case "/api/v1/queues/app:jobs":
			io.WriteString(w, `{"items": 12, "ready": 12}`)
		case "/api/v1/queues":
			io.WriteString(w, `{"matching": 2, "queues": [{"name_escaped": "app:jobs", "ready": 12, "dead": 3, "problem": "no_worker"},
				{"name_escaped": "`+strings.Repeat("long-name.", 9)+`", "consumers_waiting": 1}]}`)
		default:
			w.WriteHeader(http.StatusNotFound)
			io.WriteString(w, `{"error": "not found", "code": "not_found", "applied": "no"}`)
		}
	}))
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

func needTerminal(t *testing.T) {
	t.Helper()
	harness.Need(t, "tmux", "-V", "-V", "tmux")
}

// TestTerminal runs commands in a real terminal: colours, width, questions, and what top leaves behind.
func TestTerminal(t *testing.T) {
	needTerminal(t)
	t.Parallel()
	x := openTerminal(t, busyPort(t), "bash", "--norc", "--noprofile")
	x.shows("$")
	x.types("qserver queues", "Enter")
	for line := range strings.Lines(x.shows("2 queues", "no worker", "long-name.long-", "…")) {
		if n := utf8.RuneCountInString(strings.TrimRight(line, "\n")); n > 80 {
			t.Errorf("a line of %d characters: %s", n, line)
		}
	}
	const red = "\x1b[31mno worker"
	if text := x.tmux("capture-pane", "-p", "-e"); !strings.Contains(text, red) {
		t.Errorf("trouble is not red:\n%q", text)
	}
	x.types("clear; NO_COLOR=1 qserver queues; echo with''out", "Enter") // the text itself is not what it prints
	x.shows("no worker", "without")
	if text := x.tmux("capture-pane", "-p", "-e"); strings.Contains(text, red) {
		t.Errorf("NO_COLOR has no effect:\n%q", text)
	}

	x.types("clear; qserver purge app:jobs", "Enter")
	x.shows("remove 12 messages from app:jobs: 12 ready, 0 delayed, 0 reserved? [y/n]")
	x.types("n", "Enter")
	x.shows("qserver: nothing was changed")

	for _, key := range []string{"q", "C-c"} {
		x.types("clear; echo before; qserver top; echo code $?", "Enter")
		x.shows("app:jobs: 12 messages and no worker", "q quit", "!before")
		x.types("n") // sorts by name
		x.types(key)
		x.shows("before", "code 0", "!q quit")
	}
	x.types("clear; qserver top & sleep 0; fg", "Enter")
	x.shows("q quit")
	x.types("q")
	x.types("clear; stty -a | grep -ow -e -echo -e -icanon; echo do''ne", "Enter")
	x.shows("done\n", "!-icanon\n")
	x.types("clear; qserver top -admin 127.0.0.1:1; echo code $?", "Enter")
	x.shows("cannot reach a server at 127.0.0.1:1", "code 69")
}

// TestCommandsInTerminal runs each command that asks a server as a person does, with a real server. What it asks is answered with yes.
func TestCommandsInTerminal(t *testing.T) {
	needTerminal(t)
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t), "-job-log", "1MiB")
	x := openTerminal(t, s.HTTP, "bash", "--norc", "--noprofile")
	x.shows("$")
	run := make(map[string]bool)
	for _, tt := range []struct{ line, question, want string }{
		{"put mail 'to: ann'", "", "message 1 enqueued in mail"},
		{"put mail 'to: bob' -delay 1h", "", "message 2 enqueued in mail"},
		{"take mail -keep", "", "message 1 will be redelivered in 1m0s"},
		{"queues", "", "1 queue"},
		{"queue mail", "", "0 ready, 1 reserved, 1 delayed, 0 dead"},
		{"peek mail -state all", "", "to: bob"},
		{"redrive mail -state reserved -id 1", "", "1 reserved message in mail released"},
		{"move mail late -state delayed", "move 1 delayed message in mail to late?", "1 delayed message in mail moved to late"},
		{"pause mail -for 1h", "", "mail is paused: by "},
		{"status", "", "paused: by "},
		{"mark 'shop 4.2'", "", "marked: shop 4.2"},
		{"resume mail", "", "mail is resumed"},
		{"purge mail", "remove 1 message from mail: 1 ready, 0 delayed, 0 reserved?", "1 message removed from mail"},
		{"put mail remind -key cart5", "", "enqueued in mail"},
		{"cancel mail cart5", "", "canceled"},
		{"put reports finish -callback import7", "", "reports:import7"},
		{"batches reports import7 -delete", "with 0 of 0 members pending?", "deleted"},
		{"dead", "", "no dead messages"},
		{"retries mail", "", "no retries found"},
		{"failures mail", "", "no handled failures"},
		{"classes", "", "no attempts found since"},
		{"history mail -search ann", "", "arguments   to: ann"},
		{"set mail lease=30s", "", "30s            queue"},
		{"apply <(echo 'queues: {}')", "", "nothing was changed yet"},
		{"cron list", "", "there are no recurring jobs"},
		{"queues a,b", "", "warning: a,b is read as one name"},
		{"put c,d x", "", "warning: c,d is read as one name"},
		{"cron add j @yearly -body x -queue e,f", "", "warning: e,f is read as one name"},
		{"history typo", "", "warning: no queue in use matches typo"},
		{"set fresh", "", "warning: no queue in use matches fresh"},
		{"apply -yes <(echo 'queues: {new: {rate: 5}}')", "", "warning: no queue in use matches new"},
		{"workers", "", "no workers are connected"},
		{"logins", "", "the server has no users"},
		{"audit", "", ": purge mail"},
		{"cluster", "", "This server is not in a cluster"},
		{"health", "", "ready"},
		{"backup - >~/all.qbak", "", "backup complete"},
		{"import ~/all.qbak -queue late -dry-run", "", "dry run"},
		{"top", "", "q quit"},
	} {
		name, _, _ := strings.Cut(tt.line, " ")
		run[name] = true
		x.types("clear; qserver "+tt.line+"; echo code $?", "Enter")
		if tt.question != "" {
			x.shows(tt.question)
			x.types("y", "Enter")
		}
		x.shows(tt.want)
		if name == "top" {
			x.types("q")
		}
		x.shows("code 0")
	}
	x.types("clear; qserver put busy counted; qserver move busy slow; echo code $?", "Enter")
	x.shows("move 1 ready message in busy to slow?")
	s.API(t, "POST queues/busy/messages", map[string]any{"body": "later"})
	x.types("y", "Enter")
	x.shows("1 ready message in busy moved to slow", "code 0")

	for _, c := range client.Commands() {
		if !run[c.Name] && c.Name != "promote" && c.Name != "follow" { // these need two servers
			t.Errorf("qserver %s is not run", c.Name)
		}
	}
}

// TestCompletion presses the tab key in each shell.
func TestCompletion(t *testing.T) {
	needTerminal(t)
	for _, tt := range []struct {
		shell []string
		setUp string
	}{
		{[]string{"bash", "--norc", "--noprofile"}, "source <(qserver completion bash)"},
		{[]string{"zsh", "-f"}, "autoload -U compinit; compinit -u -D; source <(qserver completion zsh)"},
		{[]string{"fish", "--no-config"}, "qserver completion fish | source"},
	} {
		t.Run(tt.shell[0], func(t *testing.T) {
			harness.Need(t, tt.shell[0], "-c", "true", tt.shell[0])
			t.Parallel()
			x := openTerminal(t, busyPort(t), tt.shell...)
			x.types(tt.setUp+"; clear; echo re''ady", "Enter")
			x.shows("ready")
			x.types("qserver compl", "Tab")
			x.shows("qserver completion")
			x.types("C-u", "qserver peek app:j", "Tab")
			x.shows("qserver peek app:jobs")
			x.types("-stat", "Tab")
			x.shows("qserver peek app:jobs -state")
			x.types(" del", "Tab")
			x.shows("delayed")
		})
	}
}
