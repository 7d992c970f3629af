package database

import (
	"database/sql"
	neturl "net/url"

	_ "modernc.org/sqlite" // registers the driver
)

func openSQLite(u url) (*sql.DB, error) {
	// With mode=rw, a mistyped path creates no file.
	db, err := sql.Open("sqlite", "file:"+neturl.PathEscape(u.name)+"?mode=rw&_pragma=busy_timeout(5000)")
	if err != nil {
		return nil, err
	}

	// The application may replace the file. An open connection would keep the old write-ahead log, and apply it to the new file.
	db.SetMaxIdleConns(0)
	return db, nil
}
