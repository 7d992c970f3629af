// Package database opens the database of qserver relay, given a URL as Django, Rails, SQLAlchemy or Prisma write it.
// The server's other packages do not import it, because the drivers take long to compile.
package database

import "database/sql"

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

// Name returns a valid URL without its login and options, for a log.
func Name(text string) string {
	url, _ := parseURL(text)
	return url.String()
}
