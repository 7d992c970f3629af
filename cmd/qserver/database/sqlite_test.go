package database

import (
	"context"
	"database/sql"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"modernc.org/sqlite"

	qserver "qserver/clients/go"
	"qserver/e2e/support/harness"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// openApplication creates the table. Its one connection does not wait for locks.
func openApplication(t *testing.T, file, journal string) (db *sql.DB, do func(string)) {
	db, err := sql.Open("sqlite", file+"?_pragma=synchronous(off)")
	must(t, err)
	db.SetMaxOpenConns(1)
	t.Cleanup(func() { db.Close() })

	do = func(statements string) {
		t.Helper()
		_, err := db.Exec(statements)
		must(t, err)
	}
	do("PRAGMA journal_mode = " + journal + `; CREATE TABLE qserver_outbox (id integer PRIMARY KEY, dedup DEFAULT 'd', queue, body,
		options, error DEFAULT '', created_at DEFAULT CURRENT_TIMESTAMP)`)
	return db, do
}

// startRelay runs a relay in a synctest bubble. It has no server, so it can only set invalid rows aside.
func startRelay(t *testing.T, db *sql.DB, server string) *qserver.Relay {
	client, err := qserver.NewClient(server)
	must(t, err)
	relay := &qserver.Relay{Client: client, DB: db, Logger: slog.New(slog.DiscardHandler)}

	ctx, cancel := context.WithCancel(context.Background())
	result := make(chan error)
	go func() { result <- relay.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-result; err != nil {
			t.Error(err)
		}
		client.Close()
		db.Close()
	})
	return relay
}

// wantPolling lets time pass, and checks that the relay is healthy.
func wantPolling(t *testing.T, relay *qserver.Relay, wait time.Duration, setAside uint64) {
	t.Helper()
	for range wait / time.Second {
		time.Sleep(time.Second)
		synctest.Wait()
		must(t, relay.Status().Err)
	}
	if status := relay.Status(); time.Since(status.LastPoll) > time.Second || status.SetAside != setAside {
		t.Fatalf("got the status %+v, want a recent poll and %d rows set aside", status, setAside)
	}
}

const insertInvalid = "INSERT INTO qserver_outbox (queue, body) VALUES ('two words', '')"

func TestIdleRelayTakesNoLock(t *testing.T) {
	server := harness.FreeAddress(t)
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "db")
		_, do := openApplication(t, file, "delete")
		db, err := Open("sqlite3:" + file)
		must(t, err)
		relay := startRelay(t, db, server)
		wantPolling(t, relay, 5*time.Second, 0)

		do("BEGIN EXCLUSIVE")
		wantPolling(t, relay, time.Minute, 0)
		do(insertInvalid + "; COMMIT")
		wantPolling(t, relay, time.Second, 1)

		do("DELETE FROM qserver_outbox")
		wantPolling(t, relay, 5*time.Second, 1)
		if oldest := relay.Status().Oldest; !oldest.IsZero() {
			t.Errorf("monitoring still sees a row of %v", oldest)
		}
	})
}

func TestIdleRelayLeavesTheWriteLockToItsApplication(t *testing.T) {
	server := harness.FreeAddress(t)
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "db")
		_, do := openApplication(t, file, "wal")
		pool, err := sql.Open("sqlite", file)
		must(t, err)
		relay := startRelay(t, pool, server)
		wantPolling(t, relay, time.Second, 0)

		do("BEGIN IMMEDIATE")
		wantPolling(t, relay, 12*time.Second, 0)
	})
}

func TestIdleRelayAllowsARestore(t *testing.T) {
	server := harness.FreeAddress(t)
	synctest.Test(t, func(t *testing.T) {
		file, backup := filepath.Join(t.TempDir(), "db"), filepath.Join(t.TempDir(), "backup")
		saved, do := openApplication(t, backup, "wal")
		do(insertInvalid + "; " + insertInvalid)
		must(t, saved.Close())
		content, err := os.ReadFile(backup)
		must(t, err)

		application, do := openApplication(t, file, "wal")
		db, err := Open("sqlite3:" + file)
		must(t, err)
		relay := startRelay(t, db, server)
		wantPolling(t, relay, 30*time.Second, 0)
		do(insertInvalid)
		wantPolling(t, relay, time.Second, 1)

		must(t, application.Close())
		if left, _ := filepath.Glob(file + "-*"); len(left) > 0 {
			t.Errorf("the relay keeps %q open", left)
		}
		must(t, os.WriteFile(file, content, 0o600))
		wantPolling(t, relay, time.Second, 3)
	})
}

func TestIdleRelayFollowsALink(t *testing.T) {
	server := harness.FreeAddress(t)
	synctest.Test(t, func(t *testing.T) {
		link := filepath.Join(t.TempDir(), "db")
		openApplication(t, link+"1", "delete")
		_, do := openApplication(t, link+"2", "delete")
		do(insertInvalid)
		must(t, os.Symlink(link+"1", link))
		db, err := Open("sqlite3:" + link)
		must(t, err)
		relay := startRelay(t, db, server)
		wantPolling(t, relay, 5*time.Second, 0)

		must(t, os.Remove(link))
		must(t, os.Symlink(link+"2", link))
		wantPolling(t, relay, 11*time.Second, 1)
	})
}

func TestIdleRelaySeesAnAttachedFile(t *testing.T) {
	server := harness.FreeAddress(t)
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "db")
		_, do := openApplication(t, file, "delete")
		do("DROP TABLE qserver_outbox")
		_, do = openApplication(t, file+".outbox", "delete")

		attaching := new(sqlite.Driver)
		attaching.RegisterConnectionHook(func(conn sqlite.ExecQuerierContext, _ string) error {
			_, err := conn.ExecContext(context.Background(), "ATTACH '"+file+".outbox' AS outbox", nil)
			return err
		})
		sql.Register(file, attaching)
		pool, err := sql.Open(file, file+"?_pragma=busy_timeout(5000)")
		must(t, err)
		pool.SetMaxIdleConns(0)
		relay := startRelay(t, pool, server)
		wantPolling(t, relay, 4*time.Second, 0)

		do(insertInvalid)
		wantPolling(t, relay, time.Second, 1)
	})
}
