//go:build e2e

package workers

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"database/sql"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	qserver "qserver/clients/go"
	"qserver/cmd/qserver/database"
	"qserver/e2e/support/harness"
)

// looseOutbox accepts values that the manual's table would refuse, and reuses IDs.
const looseOutbox = `PRAGMA journal_mode = wal;
	CREATE TABLE qserver_outbox (id integer PRIMARY KEY, dedup DEFAULT (hex(randomblob(16))), queue, body, options,
		error DEFAULT '', created_at DEFAULT CURRENT_TIMESTAMP);
	CREATE INDEX next ON qserver_outbox (error, queue, id)`

// relayCase is the Go package's relay, with a server and a database.
type relayCase struct {
	*qserver.Relay
	t      *testing.T
	server *harness.Process
	file   string // of SQLite
	log    *relayLog
}

type relayLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *relayLog) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *relayLog) count(text string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), text)
}

func relayOK(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func openOutbox(t testing.TB, url string) *sql.DB {
	t.Helper()
	db, err := database.Open(url)
	relayOK(t, err)
	t.Cleanup(func() { db.Close() })
	return db
}

func newRelayCase(t *testing.T, server *harness.Process, db *sql.DB) *relayCase {
	c := &relayCase{t: t, server: server, log: &relayLog{}}
	c.Relay = &qserver.Relay{DB: db, Logger: slog.New(slog.NewTextHandler(c.log, nil))}
	c.connect(patientURL(server.Addr))
	return c
}

func sqliteRelayCase(t *testing.T, serverFlags ...string) *relayCase {
	file := filepath.Join(t.TempDir(), "db")
	relayOK(t, os.WriteFile(file, nil, 0o600))
	c := newRelayCase(t, harness.StartProgram(t, harness.Binary(t), serverFlags...), openOutbox(t, "sqlite3:"+file))
	c.file = file
	c.exec(looseOutbox)
	return c
}

func (c *relayCase) connect(url string) {
	client, err := qserver.NewClient(url)
	relayOK(c.t, err)
	c.t.Cleanup(func() { client.Close() })
	c.Client = client
}

func (c *relayCase) exec(statement string, args ...any) {
	c.t.Helper()
	_, err := c.DB.Exec(statement, args...)
	relayOK(c.t, err)
}

func (c *relayCase) value(query string) (value string) {
	c.t.Helper()
	relayOK(c.t, c.DB.QueryRow(query).Scan(&value))
	return value
}

func (c *relayCase) insert(queue, body, options any) {
	c.t.Helper()
	c.exec("INSERT INTO qserver_outbox (queue, body, options) VALUES (?, ?, ?)", queue, body, options)
}

// fill adds rows whose bodies count from 1.
func (c *relayCase) fill(count int, queue string, options any) {
	c.t.Helper()
	c.exec("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?) "+
		"INSERT INTO qserver_outbox (queue, body, options) SELECT ?, i || '', ? FROM n", count, queue, options)
}

// flush expects an error with the text problem, unless that is empty.
func (c *relayCase) flush(relayed int, problem string) {
	c.t.Helper()
	got, err := c.Flush(c.t.Context())
	if got != relayed || (err == nil) != (problem == "") || !strings.Contains(fmt.Sprint(err), problem) {
		c.t.Fatalf("Flush returned %d, %v; want %d, %q", got, err, relayed, problem)
	}
}

// run starts the relay, which must last until the test ends or calls stop.
func (c *relayCase) run() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		if err := c.Run(ctx); err != nil {
			c.t.Errorf("Run returned %v", err)
		}
	})
	stop = func() { cancel(); running.Wait() }
	c.t.Cleanup(stop)
	return stop
}

func (c *relayCase) awaitRows(count int) {
	c.t.Helper()
	harness.Eventually(c.t, fmt.Sprint(count, " waiting rows"), func() bool {
		return c.value("SELECT count(*) FROM qserver_outbox WHERE error = ''") == strconv.Itoa(count)
	})
}

func (c *relayCase) awaitLogged(text string) {
	c.t.Helper()
	harness.Eventually(c.t, text, func() bool { return c.log.count(text) > 0 })
}

// wantJobs takes all ready jobs of the queue.
func (c *relayCase) wantJobs(queue string, bodies ...string) (jobs []*qserver.Job) {
	c.t.Helper()
	var got []string
	for {
		job, err := c.Client.Reserve(c.t.Context(), []string{queue}, 0, time.Hour)
		relayOK(c.t, err)
		if job == nil {
			break
		}
		relayOK(c.t, c.Client.Ack(c.t.Context(), job))
		jobs, got = append(jobs, job), append(got, string(job.Body))
	}
	if !slices.Equal(got, bodies) {
		c.t.Fatalf("%s has the jobs %.40q, want %.40q", queue, got, bodies)
	}
	return jobs
}

func (c *relayCase) wantReason(id int, text string) {
	c.t.Helper()
	if got := c.value(fmt.Sprint("SELECT error FROM qserver_outbox WHERE id = ", id)); !strings.Contains(got, text) {
		c.t.Errorf("row %d has the error %q, want one with %q", id, got, text)
	}
}

func TestRelayKeepsBodies(t *testing.T) {
	t.Parallel()
	c := sqliteRelayCase(t)
	bodies := []string{"zoë 🎉 %s ?\r\n\\", "\x00\xffA", "", strings.Repeat("aé€", 1<<20), strings.Repeat("x", 4<<20), `\x41`}
	for _, body := range bodies {
		c.insert("q", body, nil)
		c.insert([]byte("blobs"), append([]byte{}, body...), "null")
	}
	c.flush(2*len(bodies), "")
	c.wantJobs("q", bodies...)
	c.wantJobs("blobs", bodies...)
}

func TestRelayAppliesOptionsAndDefaults(t *testing.T) {
	t.Parallel()
	c := sqliteRelayCase(t)
	c.server.MustRun(t, "set", "q", "priority=7", "ttl=1h30m")
	batch, err := c.Client.OpenBatch(t.Context(), qserver.Batch{Queue: "done"})
	relayOK(t, err)
	key := strings.Repeat("k", 200)
	c.insert("q", "default", `{"group": null, "other": null}`)
	c.insert("q", "urgent", `{"priority": 1, "trace": "t1", "at": 1, "batch": "`+batch+`"}`)
	c.insert("q", "first", `{"unique": true, "key": "`+key+`"}`)
	c.insert("q", "second", `{"unique": true, "key": "`+key+`"}`)
	c.insert("q", "later", fmt.Sprintf(`{"at": %d}`, time.Now().Unix()+3000))
	c.insert("q", "low", `{"priority": 8}`)
	c.insert("groups", "member", `{"group": 12, "group_limit": 2}`)
	for _, msg := range []qserver.Message{{Queue: "q", Delay: time.Hour}, {Queue: "q", At: time.Now().Add(time.Hour)}} {
		row, err := qserver.OutboxRow(msg)
		relayOK(t, err)
		c.insert(row[0], row[1], row[2])
	}
	c.flush(9, "")

	c.insert("q", "never due", `{"delay": 7200}`)
	c.flush(0, "the queue's ttl is 1h30m")

	if added, err := c.Client.Add(t.Context(), qserver.Message{Queue: "q", Key: key}); added || err != nil {
		t.Errorf("Add returned %v, %v for the key of a row", added, err)
	}
	expires, err := time.Parse(time.RFC3339, c.server.API(t, "GET queues/q/messages?state=delayed", nil)["messages"].([]any)[0].(map[string]any)["expires"].(string))
	if err != nil || (time.Until(expires)-90*time.Minute).Abs() > 5*time.Minute || c.server.State(t, "q").Delayed != 3 {
		t.Errorf("want 3 delayed jobs with the queue's TTL, got %+v and %v, %v", c.server.State(t, "q"), expires, err)
	}
	if jobs := c.wantJobs("q", "urgent", "default", "first", "low"); jobs[0].Trace != "t1" || jobs[0].Batch != batch {
		t.Errorf("got the trace %q and the batch %q", jobs[0].Trace, jobs[0].Batch)
	}
	if group := c.wantJobs("groups", "member")[0].Group; group != "12" {
		t.Errorf("got the group %q", group)
	}
}

func TestRelayDoublesNothingAfterTheDedupWindow(t *testing.T) {
	t.Parallel()
	c := sqliteRelayCase(t)
	c.server.MustRun(t, "set", "q", "dedup_window=1ms")
	c.exec("CREATE TRIGGER keep BEFORE DELETE ON qserver_outbox BEGIN SELECT raise(IGNORE); END")
	c.exec("INSERT INTO qserver_outbox (dedup, queue, body) VALUES ('d', 'q', 'once')")
	c.flush(0, "keeps the relay from changing row 1")
	c.wantJobs("q", "once")

	// This is the dedup ID that the relay of 1.9 gives the row.
	sum := sha256.Sum256([]byte("1 d once"))
	_, err := c.Client.Enqueue(t.Context(), qserver.Message{Queue: "q", Dedup: "outbox-" + hex.EncodeToString(sum[:16])})
	relayOK(t, err)
	c.exec("DROP TRIGGER keep")
	c.flush(1, "")
	c.wantJobs("q")
}

func TestRelayTellsRowsApart(t *testing.T) {
	t.Parallel()
	c := sqliteRelayCase(t)
	const insert = "INSERT INTO qserver_outbox (dedup, queue, body, created_at) VALUES ('x', 'q', ?, datetime('now', ?))"
	c.exec(insert, "a", "-6 days")
	c.exec(insert, "a", "-8 days")
	c.flush(2, "")
	c.exec(insert, "b", "-0 days") // gets the ID 1 again
	c.flush(1, "")
	c.wantJobs("q", "a", "a", "b")
	if c.log.count("second time") != 1 || c.log.count(`second time" rows=[2]`) != 1 {
		t.Errorf("want a warning about row 2 alone, got:\n%s", &c.log.text)
	}
}

func TestRelaySetsBadRowsAside(t *testing.T) {
	t.Parallel()
	c := sqliteRelayCase(t, "-max-item-size", "1KiB")
	c.fill(1200, "q", "{")
	c.fill(300, "q", `{"batch": "no:such"}`)
	c.fill(300, "q", `{"group": "g", "priority": 70000}`)
	bad := map[string]string{ // dedup, queue, body and options
		`NULL, 'q', '', NULL`:                      "dedup",
		`'', 'q', '', NULL`:                        "dedup",
		`zeroblob(2000), 'q', '', NULL`:            "dedup",
		`1, 'two words', '', NULL`:                 "queue name",
		`1, zeroblob(2000), '', NULL`:              "queue name",
		`1, NULL, '', NULL`:                        "queue name",
		`1, CAST(x'41ff' AS text), '', NULL`:       "UTF-8",
		`1, 'q', NULL, NULL`:                       "body",
		`1, 'q', zeroblob(2000), NULL`:             "too large",
		`1, 'q', zeroblob(2000000), NULL`:          "too large",
		`1, 'q', zeroblob(5000000), NULL`:          "-max-item-size", // unread
		`1, 'q', '', zeroblob(2000000)`:            "options: too large",
		`1, 'q', '', '{"priorty": 1}'`:             "priorty",
		`1, 'q', '', '{"delay": "1"}'`:             "delay",
		`1, 'q', '', '{"ttl": -1}'`:                "ttl",
		`1, 'q', '', '{"at": 1e15}'`:               "Unix time",
		`1, 'q', '', '{"group_limit": 2}'`:         "group",
		`1, 'q', '', '{"group": ""}'`:              "empty",
		`1, 'q', '', '{"batch": ""}'`:              "empty",
		`1, 'q', '', '{} {}'`:                      "JSON",
		`1, 'q', '', '{"delay": 9, "ttl": 1}'`:     "TTL",
		`1, 'q', '', '{"key": "' || x'ff' || '"}'`: "JSON",
	}
	reasons := map[int]string{1200: "JSON", 1500: "no such batch", 1800: "65535"}
	for values, reason := range bad {
		id, _ := strconv.Atoi(c.value("INSERT INTO qserver_outbox (dedup, queue, body, options) VALUES (" + values + ") RETURNING id"))
		reasons[id] = reason
	}
	c.insert("q", "good", nil)

	c.flush(1, "is set aside")
	c.wantJobs("q", "good")
	for id, reason := range reasons {
		c.wantReason(id, reason)
	}
	if status := c.Status(); status.Relayed != 1 || status.SetAside != uint64(1800+len(bad)) || status.Err != nil {
		t.Errorf("got the status %+v", status)
	}
	if lines, connections := c.log.count("\n"), wholeServerStat(t, c.server, "total_connections"); lines > 10 || connections > 40 {
		t.Errorf("the bad rows caused %d lines in the log and %d connections", lines, connections)
	}

	restarted := newRelayCase(t, c.server, c.DB)
	if restarted.flush(0, ""); restarted.Status().Oldest.IsZero() {
		t.Error("the status of a new relay hides the rows that are set aside")
	}
}

func TestRelayHoldsAFullQueueInOrder(t *testing.T) {
	t.Parallel()
	c := sqliteRelayCase(t)
	c.server.MustRun(t, "set", "full", "max_bytes=3")
	c.fill(20, "before", nil) // so that the full queue's rows arrive together
	c.insert("full", "long", nil)
	c.fill(5000, "full", nil)
	c.insert("q", "good", nil)
	c.flush(21, `queue "full"`)
	c.wantJobs("q", "good")
	c.wantJobs("full")
	if status := c.Status(); !errors.Is(status.Err, qserver.ErrNotStored) || status.Oldest.IsZero() || status.LastPoll.IsZero() {
		t.Errorf("got the status %+v", status)
	}

	stop := c.run()
	harness.Eventually(t, "the second relay's refusal", func() bool { return c.log.count("waits for the queue") == 2 })
	c.server.MustRun(t, "set", "full", "max_bytes=6")
	c.awaitRows(4998)
	stop()
	c.wantJobs("full", "long", "1", "2")
	if got := c.log.count("waits for the queue"); got != 2 {
		t.Errorf("two relays logged the full queue %d times", got)
	}
}

func TestTwoRelaysKeepTheOrder(t *testing.T) {
	t.Parallel()
	c := sqliteRelayCase(t)
	c.run()
	c.run()
	c.fill(1100, "q", `{"group": "ann"}`)
	c.awaitRows(0)

	var bodies []string
	for n := range 1100 {
		bodies = append(bodies, strconv.Itoa(n+1))
	}
	c.wantJobs("q", bodies...)
}

func TestRelayWaitsForASilentServer(t *testing.T) {
	t.Parallel()
	c := sqliteRelayCase(t)
	c.connect(c.server.Addr + "?timeout=0.3&retry=0")
	c.insert("q", "a", nil)
	c.server.Suspend()
	stop := c.run()
	harness.Eventually(t, "the outage in the status", func() bool { return errors.Is(c.Status().Err, qserver.ErrUnavailable) })
	c.awaitLogged("waits for the server")
	c.server.Resume()
	c.awaitRows(0)
	stop()
	c.connect(patientURL(c.server.Addr))
	c.wantJobs("q", "a")
}

func TestRelayRefusesAWrongSetup(t *testing.T) {
	t.Parallel()
	c := sqliteRelayCase(t)
	refuses := func(text string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := c.Run(ctx); !errors.Is(err, qserver.ErrRelaySetup) || !strings.Contains(err.Error(), text) {
			t.Errorf("Run returned %v, want ErrRelaySetup with %q", err, text)
		}
	}

	c.exec("ALTER TABLE qserver_outbox DROP COLUMN options")
	refuses("no such column: options")
	c.exec("DROP TABLE qserver_outbox")
	refuses("no such table: qserver_outbox")

	c.exec(looseOutbox)
	c.connect(patientURL(startServerWithoutOutbox(t)))
	refuses("qserver 2.0 or later")
	c.insert("q", "a", nil)
	refuses("qserver 2.0 or later")
	c.awaitRows(1)
}

// startServerWithoutOutbox returns the address of a fake server that passes the client's checks, but whose settings lack "outbox".
func startServerWithoutOutbox(t *testing.T) string {
	listener, err := net.Listen("tcp", harness.AnyPort)
	relayOK(t, err)
	t.Cleanup(func() { listener.Close() })

	responses := map[string]string{
		"stats qserver":  "END",
		"version":        "VERSION 2.0.0",
		"stats settings": "STAT maxconns 1024\r\nEND",
	}
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go func() {
				defer conn.Close()
				for lines := bufio.NewScanner(conn); lines.Scan(); {
					fmt.Fprintf(conn, "%s\r\n", cmp.Or(responses[lines.Text()], "SERVER_ERROR unexpected command"))
				}
			}()
		}
	}()
	return listener.Addr().String()
}

func TestRelayLeavesTheApplicationsSQLiteConnection(t *testing.T) {
	t.Parallel()
	db, err := sql.Open("sqlite", ":memory:")
	relayOK(t, err)
	t.Cleanup(func() { db.Close() })
	db.SetMaxOpenConns(1)
	c := newRelayCase(t, harness.StartProgram(t, harness.Binary(t)), db)
	c.exec(looseOutbox)
	c.exec("CREATE TRIGGER keep BEFORE DELETE ON qserver_outbox BEGIN SELECT raise(FAIL, 'kept'); END")
	c.insert("q", "a", nil)
	c.run()
	c.awaitLogged("kept") // after an error, the relay looks for a replaced database
	c.exec("DROP TRIGGER keep")
	c.awaitRows(0)
}

func TestOutboxRowRefuses(t *testing.T) {
	t.Parallel()
	for _, msg := range []qserver.Message{
		{Queue: "two words"}, {Queue: "\xff"}, {Queue: "q", Dedup: "d"}, {Queue: "q", Trace: "\xff"},
		{Queue: "q", Delay: 11 * 365 * 24 * time.Hour}, {Queue: "q", Key: string(bytes.Repeat([]byte("k"), 2<<20))},
	} {
		if _, err := qserver.OutboxRow(msg); !errors.Is(err, qserver.ErrInvalid) {
			t.Errorf("%v: got %v, want ErrInvalid", msg, err)
		}
	}
}

func wholeServerStat(t testing.TB, s *harness.Process, name string) int {
	t.Helper()
	_, rest, _ := strings.Cut(s.Talk(t, "stats\r\nquit\r\n"), "STAT "+name+" ")
	var value int
	_, err := fmt.Sscan(rest, &value)
	relayOK(t, err)
	return value
}
