package main

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"qserver/cmd/qserver/cli"
)

// harmlessCommands delete and move nothing. Every other command needs a line in destructiveLines.
var harmlessCommands = strings.Fields(`
	audit backup check classes completion config dead defrag demo failures health history init logins man mark pause peek
	put queue queues restore resume status top ulog version workers`)

// destructiveLines has valid arguments for each command that deletes, moves or changes membership.
var destructiveLines = map[string]string{
	"apply":   "PATH -yes",
	"batches": "q b -delete -yes",
	"cancel":  "q k",
	"cluster": "remove ADDRESS",
	"cron":    "add j @daily -body x",
	"follow":  "ADDRESS",
	"import":  "PATH -yes",
	"move":    "q r -yes",
	"passwd":  "PATH ann -token",
	"promote": "",
	"purge":   "q -yes",
	"redrive": "q -yes",
	"rejoin":  "PATH ADDRESS",
	"relay":   "",
	"repair":  "PATH",
	"retries": "q -delete -yes",
	"set":     "q ttl=1s",
	"take":    "q",
	"work":    "q*", // a pattern is refused later, so that a failing test starts no worker
}

// decoy is the default server of the commands that it runs. It counts their requests, and refuses them.
type decoy struct {
	t        *testing.T
	address  string
	path     string
	requests atomic.Int64
}

func newDecoy(t *testing.T) *decoy {
	d := &decoy{t: t, path: filepath.Join(t.TempDir(), "missing")}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		d.requests.Add(1)
		http.Error(w, `{"error": "a decoy"}`, http.StatusConflict)
	}))
	t.Cleanup(server.Close)

	d.address = server.Listener.Addr().String()
	return d
}

// run runs a command line, in which EMPTY, ADDRESS and PATH are placeholders.
func (d *decoy) run(line string) (requests int64, err error) {
	placeholders := strings.NewReplacer("EMPTY", "", "ADDRESS", d.address, "PATH", d.path)
	args := strings.Fields(line)
	for i, arg := range args {
		args[i] = placeholders.Replace(arg)
	}
	if args[0] == "work" {
		args = append(args, "--", d.path)
	}

	ctx, cancel := context.WithTimeout(d.t.Context(), time.Minute)
	defer cancel()
	err = run(ctx, args, []string{"QSERVER_ADMIN=" + d.address}, io.Discard, io.Discard)
	return d.requests.Swap(0), err
}

func (d *decoy) wantRefused(line, reason string) {
	d.t.Helper()
	requests, err := d.run(line)
	if cli.ExitCode(err) != cli.ExitUsage || !strings.Contains(err.Error(), reason) {
		d.t.Errorf("%s: got %v, want a usage error with %q", line, err, reason)
	}
	if requests > 0 {
		d.t.Errorf("%s: sent %d requests, want none", line, requests)
	}
}

func TestDestructiveCommandsDropNoSelector(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", t.TempDir()) // no saved servers
	d := newDecoy(t)
	notSelectors := strings.Fields("admin-ca body body-file concurrency lease log-format missed n priority rate repl-secret-file retry-later timeout ttl wait")
	values := map[string][2]string{
		"admin": {"ADDRESS", "http://ADDRESS/other"}, "rights": {"put=a", "put=b"}, "state": {"dead", "delayed"}, "since": {"1h", "2h"},
	}

	for _, c := range commands() {
		args, destructive := destructiveLines[c.Name]
		if destructive == slices.Contains(harmlessCommands, c.Name) {
			t.Errorf("list %s in either harmlessCommands or destructiveLines", c.Name)
		}
		if !destructive {
			continue
		}

		line := c.Name + " " + args
		d.wantRefused(line+" EMPTY", "an argument is empty")
		d.wantRefused(line+" —", "not a hyphen")
		d.wantRefused(line+" -no-such-flag", "not defined")
		for _, option := range c.Flags().Declared() {
			name := option.Name
			if option.Placeholder == "" || slices.Contains(notSelectors, name) {
				continue
			}
			pair, ok := values[name]
			if !ok {
				pair = [2]string{"1", "2"}
			}

			flag := " -" + name + " "
			d.wantRefused(line+flag+flag, "its value is missing")
			if name != "error" {
				d.wantRefused(line+flag+"EMPTY", `"" for flag -`+name)
			}
			if name != "id" {
				d.wantRefused(line+flag+pair[0]+flag+pair[1], "only once")
			}
		}
	}
}

func TestFlagsOfAnotherFormAreRefused(t *testing.T) {
	d := newDecoy(t)
	for line, reason := range map[string]string{
		"cluster remove ADDRESS -look":        "-look does not apply to cluster remove",
		"cluster add ADDRESS -look":           "-look does not apply",
		"cluster lead ADDRESS -from-store":    "-from-store does not apply",
		"cluster recover PATH -admin ADDRESS": "-admin does not apply",
		"cluster recover PATH -json":          "-json does not apply",
		"cron remove j -queue q":              "not defined: -queue",
		"passwd PATH ann -delete -token":      "cannot be combined",
		"rejoin PATH ADDRESS -admin :0":       "not defined: -admin",
	} {
		d.wantRefused(line, reason)
	}
}

func TestUnknownChoicesAreUsageErrors(t *testing.T) {
	d := newDecoy(t)
	d.wantRefused("pause q -what all", "reserve, enqueue or both")
	d.wantRefused("cron add j @daily -queue q -body x -missed all", "once or skip")
}

func TestUnambiguousCommandLinesAreAccepted(t *testing.T) {
	d := newDecoy(t)
	for _, line := range []string{
		"redrive q -id 1 -id 2",
		"redrive q -filter a -filter a -yes -yes",
		"redrive q -rate 1 -rate 2",
		"redrive q -error EMPTY",
		"redrive q -filter -1",
		"redrive q -filter=-yes -yes",
		"purge q -yes -admin ADDRESS -admin ADDRESS -admin-ca EMPTY -repl-secret-file EMPTY",
		"cron add j @daily -queue q -body EMPTY",
		"cluster remove ADDRESS -look=false -json",
		"cluster -server EMPTY",
		"cron list -admin http://ADDRESS/other -admin ADDRESS",
		"move q -yes -- —",
		"move q —Ann -yes",
		"put q —",
		"retries q -delete=false -server EMPTY",
		"set -server EMPTY",
		"set q -server EMPTY",
		"queues EMPTY -server EMPTY -sort ready -sort name",
	} {
		if requests, err := d.run(line); requests == 0 {
			t.Errorf("%s: got %v, want a request to the server", line, err)
		}
	}
}
