package database

import (
	"database/sql"
	neturl "net/url"
	"time"

	_ "modernc.org/sqlite" // registers the driver
)

func openSQLite(u url) (*sql.DB, error) {
	// With mode=rw, a mistyped path creates no file.
	db, err := sql.Open("sqlite", "file:"+neturl.PathEscape(u.name)+"?mode=rw&_pragma=busy_timeout(5000)")
	if err != nil {
		return nil, err
	}

	// A deploy may move a symbolic link in the path, of which an open connection knows nothing.
	db.SetConnMaxLifetime(10 * time.Second)
	return db, nil
}
