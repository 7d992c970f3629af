package database

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"
)

// libpqOption matches the options that the driver gets, besides those of TLS. Others belong to frameworks, as pool does.
var libpqOption = regexp.MustCompile(`^(krbsrvname|host|port|dbname|passfile|service|options|application_name|` +
	`channel_binding|require_auth|target_session_attrs|connect_timeout)$`)

func openPostgres(u url) (*sql.DB, error) {
	config, err := postgresConfig(u)
	if err != nil {
		return nil, err
	}
	return stdlib.OpenDB(*config), nil
}

func postgresConfig(u url) (*pgx.ConnConfig, error) {
	var text strings.Builder
	quote := strings.NewReplacer(`\`, `\\`, `'`, `\'`)
	for name, value := range postgresSettings(u) {
		if strings.ContainsAny(name, "= \t\r\n\v\f") {
			return nil, invalid("an option's name has a space or =")
		}
		if value != "" {
			fmt.Fprintf(&text, "%s='%s' ", name, quote.Replace(value))
		}
	}

	config, err := pgx.ParseConfig(text.String())
	if failure, ok := errors.AsType[*pgconn.ParseConfigError](err); ok {
		failure.ConnString = "" // has the password
		return nil, invalid("%s", strings.TrimPrefix(failure.Error(), "cannot parse ``: "))
	}
	if err != nil {
		return nil, err
	}

	for name := range config.RuntimeParams { // what the driver does not know
		if tlsOption.MatchString(name) || name == "requirepeer" || name == "gssencmode" {
			return nil, invalid("unsupported option %s; for TLS, use sslmode, sslrootcert, sslcert and sslkey", name)
		}
	}
	if address := u.options["hostaddr"]; address != "" {
		config.LookupFunc = func(context.Context, string) ([]string, error) { return strings.Split(address, ","), nil }
	}

	config.DefaultQueryExecMode = pgx.QueryExecModeExec // leaves no prepared statement in a session that PgBouncer shares
	return config, nil
}

// postgresSettings returns u in libpq's keywords.
func postgresSettings(u url) map[string]string {
	var names, ports []string
	for _, h := range u.hosts {
		names, ports = append(names, h.name), append(ports, h.port)
	}
	settings := map[string]string{
		"host": cmp.Or(strings.Join(names, ","), u.options["hostaddr"]), "port": strings.Join(ports, ","),
		"dbname": u.name, "user": u.user, "password": u.password,
		"application_name": "qserver relay", "client_encoding": "UTF8",
	}
	if strings.Contains(cmp.Or(u.options["host"], settings["host"]), ",") {
		// A silent host must leave time for the next one.
		maps.Copy(settings, map[string]string{"target_session_attrs": "read-write", "connect_timeout": "2"})
	}

	for name, value := range u.options {
		protects := tlsOption.MatchString(name) || name == "requirepeer" || name == "gssencmode" && value == "require"
		if protects || libpqOption.MatchString(name) {
			settings[name] = value
		}
	}

	if mode := settings["ssl"]; mode != "" { // asyncpg's name
		switched := map[string]string{"true": "require", "false": "disable"}[strings.ToLower(mode)]
		settings["sslmode"] = cmp.Or(settings["sslmode"], switched, mode)
		delete(settings, "ssl")
	}
	return settings
}
