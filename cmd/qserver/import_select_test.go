package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// manualImport returns the flags of the command in docs/import.md that ends with them, for the default server.
func manualImport(t *testing.T, flags string) string {
	t.Helper()
	page, err := os.ReadFile("../../docs/import.md")
	if err != nil {
		t.Fatal(err)
	}

	command := regexp.MustCompile(`(?m)^qserver import \S+( .*` + flags + `) -server q1$`).FindSubmatch(page)
	if command == nil {
		t.Fatalf("docs/import.md has no command with %s", flags)
	}
	return string(command[1])
}

func TestImportByState(t *testing.T) {
	t.Parallel()
	s := startImportServer(t)
	s.set("mail", "dead", "retried", "running", "ready")
	s.fail("mail", "dead", "bury")
	s.fail("mail", "retried", "delay=3600")
	worker := harness.MustDial(t, s.Addr())
	worker.WantTaken("mail", "running")
	s.set("mail/delay=3600", "later")
	file := s.backup()

	worker.Do("delete mail\r\n", "DELETED")
	s.wantDrained("mail", "ready")
	s.do("purge mail -yes")
	s.do("redrive mail -delete -yes")

	for flags, counts := range map[string]string{
		"":                      "missing=4 ready=2 delayed=2 dead=0 dead_left_out=1 live_left_out=0",
		"-state all":            "missing=5 ready=2 delayed=2 dead=1",
		"-state live":           "missing=4",
		"-state Ready,reserved": "missing=2 ready=2 live_left_out=2",
		"-state retrying":       "missing=1 delayed=1",
		"-state dead,ready":     "missing=3 ready=2 dead=1",
		"-state dead -dead":     "missing=1 dead=1",
	} {
		s.wantImport(file+" -dry-run "+flags, 0, counts)
	}
	for _, flags := range []string{
		"-state done", "-state=", "-state reserved", "-state delayed -dead", "-to=", "-since soon", "-since 2h@x",
		"-since 2999-01-01",
	} {
		s.wantImport(file+" "+flags, cli.ExitUsage, "")
	}

	table := regexp.MustCompile(`(?i)ready +delayed +dead\nmail +5 +5 +2 +2 +1\n`)
	if preview := s.do("import -dry-run -state all " + file); !table.MatchString(preview) {
		t.Errorf("the preview is %q, want a match for %s", preview, table)
	}

	s.wantImport(file+manualImport(t, "-state delayed"), 0, "imported=2 delayed=2")
	s.wantDrained("mail", "")
}

func TestImportSelectsTheStateAtTheBackup(t *testing.T) {
	t.Parallel()
	from, to := startImportServer(t), startImportServer(t)
	from.do("put q soon -delay 200ms")
	file := from.backup()
	harness.Eventually(t, "the due time", func() bool { return len(from.list("q", "ready")) == 1 })

	// A backup stands for the second in which it began, which on a slow machine can be after the due time.
	out, _ := to.try("import -yes -json -state delayed " + file)
	var result struct {
		Source    string
		BecameDue int `json:"became_due"`
	}
	json.Unmarshal([]byte(out), &result)
	taken, err := time.Parse(time.RFC3339, strings.Fields(result.Source + " ? ?")[1])
	if err != nil {
		t.Fatalf("%s: %v", out, err)
	}

	if wasDelayed := taken.Before(from.enqueueTime("q").Add(200 * time.Millisecond)); wasDelayed != (result.BecameDue == 1) {
		t.Errorf("got %s, want the job only if it was delayed at the backup, which is %t", out, wasDelayed)
	}
}

// enqueueTime returns when the next ready job of a queue was enqueued.
func (s *importServer) enqueueTime(queue string) time.Time {
	var msg struct{ Enqueued time.Time }
	if err := json.Unmarshal([]byte(s.do("peek -n 1 -json "+queue)), &msg); err != nil {
		s.t.Fatal(err)
	}
	return msg.Enqueued
}

func TestImportOfDeadLetters(t *testing.T) {
	t.Parallel()
	s := startImportServer(t)
	s.set("mail/key=k/group=g/group_limit=ordered/pri=3/trace=t", "first")
	s.fail("mail", "first", "delay=0")
	s.fail("mail", "first", "bury")
	s.set("mail", "second", "finished")
	s.fail("mail", "second", "bury")
	before := s.list("mail", "dead")
	file := s.backup()

	s.wantDrained("mail", "finished")
	s.do("redrive mail -delete -yes")
	s.set("mail/key=k/delay=3600", "bystander")

	flags := manualImport(t, "-state dead")
	s.wantImport(file+flags, 0, "imported=2 dead=2 replaced=0")
	s.wantImport(file+flags, 0, "imported=0 repeated=2")
	s.wantDrained("mail", "")
	if delayed := s.list("mail", "delayed"); len(delayed) != 1 || delayed[0].Preview != "bystander" {
		t.Errorf("the delayed jobs are %+v, want only the bystander", delayed)
	}

	kept := func(msg apitypes.Message) []any {
		return []any{msg.Key, msg.Group, msg.Priority, msg.Trace, msg.Deliveries, msg.Error}
	}
	after := make(map[string][]any)
	for _, msg := range s.list("mail", "dead") {
		after[msg.Preview] = kept(msg)
	}
	for _, msg := range before {
		if got, want := after[msg.Preview], kept(msg); !reflect.DeepEqual(got, want) {
			t.Errorf("the dead letter %s has %v, want %v", msg.Preview, got, want)
		}
	}

	s.do("redrive mail -yes")
	s.wantDrained("mail", "second first")
}

func TestImportUnderAnotherName(t *testing.T) {
	t.Parallel()
	s := startImportServer(t)
	s.set("mail/key=k", "keyed")
	s.set("mail", "plain")
	s.set("other", "bystander")
	file := s.backup()

	s.wantImport(file+" -to review", cli.ExitUsage, "")
	flags := manualImport(t, "-to review")
	s.wantImport(file+flags, 0, "imported=2 present=0 replaced=0")
	s.wantImport(file+flags, 0, "imported=0 repeated=2")
	s.wantDrained("review", "keyed plain")

	s.do("purge mail -yes")
	s.wantImport(file+" -queue mail", 0, "imported=2")
	s.wantImport(file+" -queue mail -to mail", 0, "imported=0 repeated=2")
	s.wantDrained("mail", "keyed plain")
}

// restoreAside restores a backup, and returns the new server and the flags of the import that restore prints.
func restoreAside(t *testing.T, file string) (*importServer, string) {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "data")
	var out strings.Builder
	if err := run(t.Context(), []string{"restore", file, dir}, nil, io.Discard, &out); err != nil {
		t.Fatal(err)
	}

	_, flags, found := strings.Cut(out.String(), "\n  qserver import "+dir+".old")
	if !found {
		t.Fatalf("restore printed %q, want an import command", out.String())
	}
	return startImportServer(t, "-data", dir), flags
}

// The workers have run the restored jobs, so the server cannot recognize them.
func TestImportSinceTheBackup(t *testing.T) {
	t.Parallel()
	old := startImportServer(t)
	old.set("q", "redriven", "retried", "saved")
	old.fail("q", "redriven", "bury")
	old.set("from", "moved")
	old.set("keyed/key=k", "stale")
	file := old.backup()

	old.set("q", "new")
	old.fail("q", "retried", "delay=0/position=back")
	old.do("redrive q -yes")
	old.do("move from q -yes")
	old.set("keyed/key=k", "fresh")
	old.set("failing", "died")
	old.fail("failing", "died", "bury")
	old.Stop()

	restored, flags := restoreAside(t, file)
	restored.wantDrained("q", "retried saved")
	restored.wantDrained("from", "moved")
	restored.wantDrained("keyed", "stale")

	restored.wantImport(old.Dir+flags, 0, "imported=3 dead=1 older_keyed=1 older_left_out=4")
	restored.wantImport(old.Dir+flags, 0, "imported=0 repeated=3")
	restored.wantDrained("q", "new")
	restored.wantDrained("keyed", "fresh")
	restored.wantDrained("failing", "")

	restored.wantImport(old.Dir+flags+" -queue q -search saved", 0, "selected=0 older_left_out=1")
	restored.wantImport(old.Dir+flags+" -queue from", 0, "selected=0 older_left_out=0")
}

// Without the -since of a restore, only the operator knows which version is newer.
func TestImportOfAReplacedJobNamesTheRemedy(t *testing.T) {
	t.Parallel()
	old := startImportServer(t)
	old.set("q/key=k", "stale")
	old.set("q/key=same", "unchanged")
	file := old.backup()
	old.set("q/key=k", "fresh")
	old.Stop()

	restored, _ := restoreAside(t, file)
	restored.wantImport(old.Dir, 0, "imported=0 present=1 replaced=1")

	notes := restored.importNotes(old.Dir)
	remedies := regexp.MustCompile(`(?m)^  qserver (cancel .*)`).FindAllStringSubmatch(notes, -1)
	if len(remedies) != 1 || remedies[0][1] != "cancel q k -admin "+restored.admin {
		t.Fatalf("got %q, want a command that cancels the key k on the same server", notes)
	}

	restored.do(remedies[0][1])
	restored.wantImport(old.Dir, 0, "imported=1 present=1")
	restored.wantDrained("q", "unchanged fresh")
}

// importNotes runs an import, and returns its standard error.
func (s *importServer) importNotes(args string) string {
	s.t.Helper()
	var notes strings.Builder
	if err := run(s.t.Context(), strings.Fields("import -yes -admin "+s.admin+" "+args), nil, io.Discard, &notes); err != nil {
		s.t.Fatal(err)
	}
	return notes.String()
}

func TestImportNamesTheBatchesThatTheServerLacks(t *testing.T) {
	t.Parallel()
	old := startImportServer(t)
	old.set("reports/callback=saved", "callback")
	old.set("rows/join=reports:saved", "member")
	file := old.backup()
	backedUp := time.Now().UnixMilli()
	harness.Eventually(t, "a later time", func() bool { return time.Now().UnixMilli() > backedUp })
	old.set("reports/callback=lost", "callback")
	old.Stop()

	restored, flags := restoreAside(t, file)
	for _, selectors := range []string{flags, ""} {
		notes := restored.importNotes(old.Dir + selectors)
		if !regexp.MustCompile(`1 callback left out.*\n  batch reports:lost\n`).MatchString(notes) {
			t.Errorf("import%s: got %q, want only reports:lost to be left out", selectors, notes)
		}
	}
}

func TestImportSinceATime(t *testing.T) {
	t.Parallel()
	from, to := startImportServer(t), startImportServer(t)
	from.set("q", "job")
	enqueued := from.enqueueTime("q").In(time.FixedZone("", 9*3600))
	file := from.backup()

	for since, want := range map[string]int{
		"1h":                              1,
		enqueued.Format(time.RFC3339Nano): 1,
		enqueued.Add(time.Millisecond).Format(time.RFC3339Nano): 0,
	} {
		to.wantImport(file+" -dry-run -since "+since, 0, fmt.Sprint("missing=", want))
	}
}

func TestImportNeedsPermissionForItsDestination(t *testing.T) {
	t.Parallel()
	from := startImportServer(t)
	from.set("mail", "dead", "live")
	from.fail("mail", "dead", "bury")
	file := from.backup()

	users := filepath.Join(t.TempDir(), "users")
	var token strings.Builder
	addUser := []string{"passwd", "-token", "-rights", "put=review,dead maintain=dead", users, "ann"}
	if err := run(t.Context(), addUser, nil, &token, io.Discard); err != nil {
		t.Fatal(err)
	}
	to := servertest.Start(t, "-auth-file", users, "-sync", "never")
	environ := []string{"QSERVER_ADMIN=" + to.AdminAddr(), "QSERVER_TOKEN=" + strings.TrimSpace(token.String())}

	for flags, want := range map[string]string{
		"":                      `put queue mail.*nothing was imported`,
		"-to review":            `^1 job imported`,
		"-to review -state all": `maintain queue review.*nothing was imported`,
		"-to dead -state all":   `^2 jobs imported`,
	} {
		var out strings.Builder
		err := run(t.Context(), strings.Fields("import -yes "+file+" "+flags), environ, &out, io.Discard)
		if got := out.String() + harness.ErrText(err); !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("import %s: got %q, want a match for %s", flags, got, want)
		}
	}
}
