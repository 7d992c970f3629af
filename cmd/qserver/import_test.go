package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// importServer is a server that is the source or the target of an import.
type importServer struct {
	*servertest.Server
	t     *testing.T
	conn  *harness.Conn
	admin string
}

func startImportServer(t *testing.T, flags ...string) *importServer {
	server := servertest.Start(t, append(flags, "-sync", "never")...)
	return &importServer{Server: server, t: t, conn: harness.MustDial(t, server.Addr()), admin: server.AdminAddr()}
}

func (s *importServer) try(line string) (string, error) {
	var out strings.Builder
	err := run(s.t.Context(), append(strings.Fields(line), "-admin", s.admin), nil, &out, io.Discard)
	return out.String(), err
}

func (s *importServer) do(line string) string {
	s.t.Helper()
	out, err := s.try(line)
	if err != nil {
		s.t.Fatalf("%s: %v", line, err)
	}
	return out
}

func (s *importServer) set(key string, bodies ...string) {
	s.t.Helper()
	for _, body := range bodies {
		s.conn.Do(fmt.Sprintf("set %s 0 0 %d\r\n%s\r\n", key, len(body), body), "STORED")
	}
}

// fail reserves the next job of a queue, and fails it with these options.
func (s *importServer) fail(queue, body, options string) {
	s.t.Helper()
	s.conn.WantTaken(queue, body)
	s.set(queue+"/fail/"+options, "broken")
}

func (s *importServer) backup() string {
	file := filepath.Join(s.t.TempDir(), "backup.qbak")
	s.do("backup " + file)
	return file
}

// wantImport runs an import, and checks its exit status and the listed counts, as in "imported=2 present=1".
func (s *importServer) wantImport(args string, status int, counts string) {
	s.t.Helper()
	out, err := s.try("import -yes -json " + args)
	if (err == nil) != (status == 0) || (err != nil && cli.ExitCode(err) != status) {
		s.t.Fatalf("import %s: got %v, want the exit status %d", args, err, status)
	}

	var result map[string]any
	json.Unmarshal([]byte(out), &result)
	for count := range strings.FieldsSeq(counts) {
		if name, want, _ := strings.Cut(count, "="); fmt.Sprint(result[name]) != want {
			s.t.Errorf("import %s: got %s, want %s", args, out, count)
		}
	}
}

// wantDrained takes and acks all jobs that a queue delivers, and compares their bodies with the words of want.
func (s *importServer) wantDrained(queue, want string) {
	s.t.Helper()
	var bodies []string
	for body, ok := s.conn.Take(queue); ok; body, ok = s.conn.Take(queue) {
		bodies = append(bodies, strings.TrimSpace(body))
		s.conn.Do("delete "+queue+"\r\n", "DELETED")
	}
	if got := strings.Join(bodies, " "); got != want {
		s.t.Errorf("%s delivered %q, want %q", queue, got, want)
	}
}

// list returns a queue's messages in one state, without the fields that every enqueue sets anew.
func (s *importServer) list(queue, state string) []apitypes.Message {
	var page struct{ Messages []apitypes.Message }
	process := harness.Process{HTTP: s.AdminAddr()}
	listing, _ := json.Marshal(process.API(s.t, "GET queues/"+queue+"/messages?state="+state, nil))
	if err := json.Unmarshal(listing, &page); err != nil {
		s.t.Fatal(err)
	}

	for i := range page.Messages {
		page.Messages[i].ID = 0
		page.Messages[i].Enqueued = time.Time{}
	}
	return page.Messages
}

// intercept passes the requests of later commands to handle, along with a handler that forwards them to the server.
func (s *importServer) intercept(handle func(w http.ResponseWriter, r *http.Request, server http.Handler)) {
	server := proxyTo(s.t, s.AdminAddr())
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The proxy may still read the body after its response has begun, when the original is closed.
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		handle(w, r, server)
	}))
	s.t.Cleanup(proxy.Close)
	s.admin = proxy.Listener.Addr().String()
}

func TestImportKeepsEveryField(t *testing.T) {
	t.Parallel()
	from := startImportServer(t, "-max-item-size", "4MiB")
	to := startImportServer(t, "-max-item-size", "4MiB", "-ttl=off")
	large := strings.Repeat("\x00\xff\r\n", 700_000)
	from.set("large", large)
	from.set("q", "", "plain\xff")
	from.set("q/pri=0/trace=t1/lease=90/group=a%2F優/group_limit=3/key=k1", "urgent")
	from.set("q/group=b/group_limit=none", "unlimited")
	from.conn.Do("set q/delay=3600/group=c/group_limit=ordered 4294967295 7200 5\r\nlater\r\n", "STORED")
	from.do("put q code -ttl 1h")

	to.do("set q ttl=1h delay=1m priority=7")
	to.wantImport(from.backup(), 0, "selected=7 imported=7")
	for _, state := range []string{"ready", "delayed"} {
		if got, want := to.list("q", state), from.list("q", state); len(want) == 0 || !reflect.DeepEqual(got, want) {
			t.Errorf("%s messages: got %+v, want %+v", state, got, want)
		}
	}
	if body, _ := to.conn.Take("large"); body != large {
		t.Errorf("the large body has changed: got %d bytes, want %d", len(body), len(large))
	}
	if audit := to.do("audit"); strings.Count(audit, "from backup.qbak") != 2 {
		t.Errorf("the audit log is %q, want one entry for each queue", audit)
	}
}

func TestImportUndoesAPurge(t *testing.T) {
	t.Parallel()
	s := startImportServer(t)
	s.do("set mail dedup_window=1ms")
	s.set("mail", "gone")
	s.do("purge mail -yes")
	s.set("mail", "same", "same", "last")
	s.set("other", "bystander")
	file := s.backup()
	s.do("purge mail -yes")
	s.set("mail", "new")

	preview := s.do("import -dry-run -yes " + file)
	for _, want := range []string{"would import 3 jobs", "1 job skipped: still in", "run again", "7 days", "last"} {
		if !strings.Contains(preview, want) {
			t.Errorf("the preview is %q, want %q in it", preview, want)
		}
	}
	if _, err := s.try("import " + file); cli.ExitCode(err) != cli.ExitUsage {
		t.Errorf("without a terminal or -yes: got %v, want a usage error", err)
	}

	s.wantImport(file, 0, "imported=3 present=1")
	s.wantDrained("mail", "new same same last")
	s.wantImport(file, 0, "imported=0 repeated=3")
	s.wantImport(file+" -again second", 0, "imported=3")
	s.wantImport(file+" -again second", 0, "imported=0 repeated=3")
	s.wantDrained("other", "bystander")
}

func TestImportSkipsJobsInEveryState(t *testing.T) {
	t.Parallel()
	s := startImportServer(t)
	s.set("q/group=g/pri=3", "acked", "buried", "retried", "back", "running", "ready")
	s.set("q/delay=3600", "delayed")
	file := s.backup()

	s.do("take q")
	s.fail("q", "buried", "bury")
	s.fail("q", "retried", "delay=3600")
	s.fail("q", "back", "delay=0/position=back")
	harness.MustDial(t, s.Addr()).WantTaken("q", "running")

	s.wantImport(file, 0, "imported=1 present=6")
	s.wantDrained("q", "ready back acked")
}

func TestImportReplacesNoJob(t *testing.T) {
	t.Parallel()
	s := startImportServer(t)
	s.set("q/key=twice", "dead")
	s.fail("q", "dead", "bury")
	s.set("q/key=twice", "running")
	harness.MustDial(t, s.Addr()).WantTaken("q", "running")
	s.set("q/key=twice", "newest")
	s.set("q/key=taken", "old")
	s.set("q/key=raced", "old")
	s.set("updated/key=k", "old")
	file := s.backup()

	s.do("purge q -yes")
	s.do("redrive q -delete -yes")
	s.set("q/key=taken", "taken")
	s.set("updated/key=k", "new")
	s.intercept(func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if strings.HasSuffix(r.URL.Path, "/messages") {
			args := strings.Fields("put q raced -key raced -admin " + s.AdminAddr())
			if err := run(r.Context(), args, nil, io.Discard, io.Discard); err != nil {
				t.Error(err)
			}
		}
		server.ServeHTTP(w, r)
	})

	s.wantImport(file+" -dead", 0, "imported=2 replaced=3 skipped_late=1")
	s.set("q/key=twice", "replacement")
	s.wantDrained("q", "taken raced dead replacement")
	s.wantDrained("updated", "new")
}

func TestImportKeepsTheOrderOfAGroup(t *testing.T) {
	t.Parallel()
	from, to := startImportServer(t), startImportServer(t)
	from.set("held/group=g/group_limit=ordered", "paid", "shipped")
	from.fail("held", "paid", "delay=3600")
	from.set("moved/group=g", "back", "first")
	from.fail("moved", "back", "delay=0/position=back")
	from.set("moved/group=g", "last")

	// These two times pass while the source is stopped.
	from.set("due/group=g/group_limit=ordered", "paid", "shipped")
	from.fail("due", "paid", "delay=300ms")
	from.do("put due expired -ttl 300ms")
	from.Stop()
	time.Sleep(300 * time.Millisecond)

	to.wantImport(from.Dir, 0, "imported=7 early=1 skipped_late=0")
	to.wantDrained("due", "paid shipped")
	to.wantDrained("moved", "first back last")
	to.set("held/group=g/group_limit=ordered", "delivered")
	to.wantDrained("held", "paid shipped delivered")
}

func TestImportSelects(t *testing.T) {
	t.Parallel()
	from, to := startImportServer(t), startImportServer(t)
	from.set("mail", "dead", "to Ann", `{"job_class":"Welcome","job_id":"1","arguments":[]}`)
	from.fail("mail", "dead", "bury")
	from.set("mail.eu/group=g", "x")
	from.set("news", "x")
	file := from.backup()

	for flags, selected := range map[string]int{
		"": 4, "-dead": 5, "-queue mail": 2, "-queue mail,news,": 3, "-queue mail*": 3, "-queue *,mail": 4,
		"-group g": 1, "-class Welcome": 1, "-search Ann": 1, "-search ann -ignore-case": 1,
	} {
		to.wantImport(file+" -dry-run "+flags, 0, fmt.Sprint("imported=0 missing=", selected))
	}
	for _, flags := range []string{"-queue mail,nwes", "-queue x*", "-queue mail,,news", "-search ann"} {
		to.wantImport(file+" "+flags, cli.ExitNotDone, "")
	}

	to.wantImport(file+" -queue mail", 0, "imported=2 dead_left_out=1")
	to.wantImport(file+" -queue mail -dead", 0, "imported=1 dead=1 repeated=2")
	to.wantDrained("news", "")
}

func TestImportStopsAndResumes(t *testing.T) {
	t.Parallel()
	from := startImportServer(t)
	for i := range 9 { // four fill a request
		from.set("q/group=g", fmt.Sprint(i, strings.Repeat(" ", 800_000)))
	}
	file := from.backup()

	// Each fault hits the second request that enqueues.
	type fault func(w http.ResponseWriter, forward func(http.ResponseWriter), interrupt func())
	tests := map[string]struct {
		maxItems, wantError, wantOutput string
		fault                           fault
	}{
		"full queue": {"5", "after 5 of 9 jobs", "5 jobs imported", nil},
		"refused login": {"none", "after 4 of 9 jobs", "4 jobs imported",
			func(w http.ResponseWriter, _ func(http.ResponseWriter), _ func()) {
				http.Error(w, `{"error": "wrong password"}`, http.StatusUnauthorized)
			}},
		"signal": {"none", "after 8 of 9 jobs", "8 jobs imported",
			func(w http.ResponseWriter, forward func(http.ResponseWriter), interrupt func()) {
				interrupt()
				forward(w)
			}},
		"lost response": {"none", "", "5 jobs imported; 4 more were already stored",
			func(_ http.ResponseWriter, forward func(http.ResponseWriter), _ func()) {
				forward(httptest.NewRecorder())
				panic(http.ErrAbortHandler)
			}},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			to := startImportServer(t)
			to.do("set q max_items=" + test.maxItems)
			ctx, interrupt := context.WithCancel(t.Context())
			defer interrupt()

			var enqueues atomic.Int32
			to.intercept(func(w http.ResponseWriter, r *http.Request, server http.Handler) {
				forward := func(w http.ResponseWriter) { server.ServeHTTP(w, r) }
				if strings.HasSuffix(r.URL.Path, "/messages") && enqueues.Add(1) == 2 && test.fault != nil {
					test.fault(w, forward, interrupt)
				} else {
					forward(w)
				}
			})

			var out strings.Builder
			err := run(ctx, []string{"import", file, "-yes", "-admin", to.admin}, nil, &out, io.Discard)
			if (err == nil) != (test.wantError == "") || !strings.Contains(harness.ErrText(err), test.wantError) {
				t.Errorf("got the error %v, want %q", err, test.wantError)
			}
			if !strings.HasPrefix(out.String(), test.wantOutput) {
				t.Errorf("got the output %q, want %q", out.String(), test.wantOutput)
			}

			to.do("take q")
			to.do("set q max_items=none")
			to.wantImport(file, 0, "")
			to.wantDrained("q", "1 2 3 4 5 6 7 8")
		})
	}
}

// After a restore, new jobs get the IDs of those that were set aside.
func TestImportOfSetAsideData(t *testing.T) {
	t.Parallel()
	old := startImportServer(t)
	old.set("q", "saved")
	file := old.backup()
	old.set("q", "twin", "newer")

	dir := t.TempDir()
	if err := run(t.Context(), []string{"restore", file, dir}, nil, io.Discard, io.Discard); err != nil {
		t.Fatal(err)
	}
	restored := startImportServer(t, "-data", dir)
	restored.wantImport(old.Dir, cli.ExitInUse, "")
	restored.set("q", "twin")

	old.Stop()
	before := fileStates(t, old.Dir)
	restored.wantImport(old.Dir, 0, "imported=2 present=1")
	restored.wantDrained("q", "saved twin twin newer")
	if after := fileStates(t, old.Dir); !maps.Equal(after, before) {
		t.Errorf("the source has changed: got %v, want %v", after, before)
	}
}

func TestImportAfterARestoreKeepsTheNewestVersions(t *testing.T) {
	t.Parallel()
	old := startImportServer(t)
	for _, key := range []string{"updated", "moved", "twice", "restored", "same"} {
		old.set("q/key="+key, key+"1")
	}
	file := old.backup()
	old.set("q/key=updated", "updated2")
	old.set("q/key=moved/pri=2000", "moved2") // another priority gives it a new ID
	old.set("q/key=twice", "twice2")
	old.Stop()

	dir := t.TempDir()
	var hint strings.Builder
	if err := run(t.Context(), []string{"restore", file, dir}, nil, io.Discard, &hint); err != nil {
		t.Fatal(err)
	}
	_, options, _ := strings.Cut(hint.String(), " -state ")
	printed := old.Dir + " -state " + options

	restored := startImportServer(t, "-data", dir)
	restored.set("q/key=twice", "twice3")
	restored.set("q/key=restored", "restored3")

	restored.wantImport(old.Dir, 0, "imported=0 replaced=4")
	restored.wantImport(printed, 0, "imported=2 outdated=2 replaced=2 present=1")
	restored.wantImport(printed, 0, "imported=0 repeated=2")
	restored.wantDrained("q", "same1 twice3 restored3 updated2 moved2")
}

// The source is an older backup that was restored by mistake.
func TestImportAfterASecondRestoreKeepsTheNewerVersion(t *testing.T) {
	t.Parallel()
	original := startImportServer(t)
	original.set("q/key=k", "stale")
	older := original.backup()
	original.set("q/key=k", "fresh")
	newer := original.backup()

	mistaken, _ := restoreAside(t, older)
	mistaken.Stop()

	restored, flags := restoreAside(t, newer)
	restored.wantImport(mistaken.Dir+flags, 0, "imported=0 replaced=1")
	restored.wantDrained("q", "fresh")
}

// fileStates returns the size and modification time of everything in dir.
func fileStates(t *testing.T, dir string) map[string]string {
	states := make(map[string]string)
	err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			states[path] = fmt.Sprint(info.Size(), info.ModTime())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return states
}

func TestImportRefusesABadSource(t *testing.T) {
	s := startImportServer(t)
	s.set("q", "job")
	file, empty, temp := s.backup(), t.TempDir(), t.TempDir()
	s.do("purge q -yes")
	t.Setenv("TMPDIR", temp)

	s.wantImport(file+" -dry-run", 0, "missing=1")
	s.wantImport(file+".missing", cli.ExitNoInput, "")
	s.wantImport(empty, cli.ExitNoInput, "")
	if err := os.Truncate(file, 200); err != nil {
		t.Fatal(err)
	}
	s.wantImport(file, cli.ExitData, "")

	s.wantDrained("q", "")
	if left, _ := os.ReadDir(temp); len(left) > 0 {
		t.Errorf("TMPDIR has %v, want it empty", left)
	}
}

func TestImportIntoALimitedServer(t *testing.T) {
	t.Parallel()
	from := startImportServer(t)
	from.set("q", "first", strings.Repeat("x", 5000), "last")
	file := from.backup()

	small := startImportServer(t, "-max-item-size", "4KiB")
	small.wantImport(file, cli.ExitNotDone, "imported=2 too_large=1")
	small.wantDrained("q", "first last")
}

func TestImportLeavesBatchesBehind(t *testing.T) {
	source := startImportServer(t)
	source.set("reports/callback=empty", "finished")
	source.conn.Do("delete reports/callback=empty/close\r\n", "DELETED")
	harness.Eventually(t, "the callback", func() bool { return len(source.list("reports", "ready")) == 1 })
	source.set("reports/callback=rows", "unfinished")
	source.set("rows/join=reports:rows", "a", "b")
	source.set("mail", "plain")
	file := source.backup()

	target := startImportServer(t)
	target.wantImport(file+" -queue mail", 0, "imported=1 batch_members=0 batch_callbacks=0 batches_left_out=0")
	target.wantImport(file+" -queue rows", 0, "imported=2 batch_members=2 batch_callbacks=0 batches_left_out=1")
	target.wantImport(file, 0, "imported=1 batch_members=0 batch_callbacks=1 batches_left_out=1")
	target.wantDrained("rows", "a b")
	target.wantDrained("reports", "finished")
}
