// Package database opens the database of qserver relay, given the URL that an application already has.
// The server's other packages do not import it, because the drivers take long to compile.
package database

import (
	"cmp"
	"database/sql"

	"github.com/jackc/pgx/v5"
)

// Open does not connect yet. Its errors quote no password.
func Open(text string) (*sql.DB, error) {
	url, err := parseURL(text)
	if err != nil {
		return nil, err
	}

	switch url.kind {
	case postgresKind:
		return openPostgres(url)
	case mysqlKind:
		return openMySQL(url)
	}
	return openSQLite(url)
}

// SearchPath returns the PostgreSQL schemas that a valid URL selects, or "". The connections of [Open] do not select
// them, because a connection pooler may refuse or ignore a search path in the login.
func SearchPath(text string) string {
	url, _ := parseURL(text)
	if schema := url.options["schema"]; schema != "" { // Prisma's is one name, whose case matters
		return pgx.Identifier{schema}.Sanitize()
	}
	return cmp.Or(url.options["currentSchema"], url.options["schema_search_path"], url.options["search_path"])
}

// Name returns a valid URL without its login and options, for a log.
func Name(text string) string {
	url, _ := parseURL(text)
	return url.String()
}
