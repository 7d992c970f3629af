// Package shop is the application that docs/application-tests.md tests.
package shop

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	_ "modernc.org/sqlite"

	qserver "qserver/clients/go"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func openTestDB(t *testing.T) *sql.DB {
	db := must(sql.Open("sqlite", filepath.Join(t.TempDir(), "test.db")))
	t.Cleanup(func() { db.Close() })
	must(db.Exec(string(must(os.ReadFile("outbox.sql")))))
	return db
}

func placeOrder(db *sql.DB, item string) {
	row := must(qserver.OutboxRow(qserver.Message{Queue: "ship", Body: []byte(item)}))
	must(db.Exec("INSERT INTO qserver_outbox (queue, body, options) VALUES (?, ?, ?)", row...))
}

func work(_ context.Context, job *qserver.Job) error {
	if string(job.Body) != "lamp" {
		return fmt.Errorf("got the body %q, want lamp", job.Body)
	}
	return nil
}
