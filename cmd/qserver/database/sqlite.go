package database

import (
	"database/sql"
	neturl "net/url"

	_ "modernc.org/sqlite" // registers the driver
)

func openSQLite(u url) (*sql.DB, error) {
	// With mode=rw, a mistyped path creates no file.
	return sql.Open("sqlite", "file:"+neturl.PathEscape(u.name)+"?mode=rw&_pragma=busy_timeout(5000)")
}
