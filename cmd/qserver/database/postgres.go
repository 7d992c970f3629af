package database

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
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
	settings := postgresSettings(u)
	if err := translateTLS(settings); err != nil {
		return nil, err
	}

	var text strings.Builder
	quote := strings.NewReplacer(`\`, `\\`, `'`, `\'`)
	for name, value := range settings {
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
	return settings
}

// translateTLS replaces the options of Prisma, node-postgres and asyncpg with libpq's.
func translateTLS(settings map[string]string) error {
	ssl, accept := settings["ssl"], settings["sslaccept"]
	delete(settings, "ssl")
	delete(settings, "sslaccept")
	if accept != "" && accept != "strict" && accept != "accept_invalid_certs" {
		return invalid("expected strict or accept_invalid_certs for sslaccept")
	}

	switched := map[string]string{"true": "verify-full", "1": "verify-full", "false": "disable", "0": "disable"}
	mode := cmp.Or(settings["sslmode"], switched[strings.ToLower(ssl)], ssl)

	// Prisma's sslcert is the CA. In libpq, it is the client's certificate, whose key may also be named outside the URL.
	otherFiles := settings["sslkey"] + settings["sslrootcert"] + settings["service"] + os.Getenv("PGSSLKEY") + os.Getenv("PGSERVICE")
	if otherFiles == "" && lacksKey(settings["sslcert"]) && (accept != "" || !hasDefaultKey()) {
		settings["sslrootcert"], settings["sslcert"] = settings["sslcert"], ""
	}

	switch inEffect := cmp.Or(mode, os.Getenv("PGSSLMODE")); {
	case accept == "strict" && mode != "disable":
		mode = "verify-full"
	case mode == "no-verify":
		mode, settings["sslrootcert"] = "require", ""
	case accept == "accept_invalid_certs" && !strings.HasPrefix(inEffect, "verify-"):
		settings["sslrootcert"] = "" // with a CA, require would verify
	case inEffect == "" && settings["sslrootcert"] != "" && settings["service"]+os.Getenv("PGSERVICE") == "":
		mode = "verify-ca" // the driver's default would ignore the CA
	}
	settings["sslmode"] = mode
	return nil
}

// hasDefaultKey reports whether the user has the file in which libpq looks for a client's key.
func hasDefaultKey() bool {
	home, _ := os.UserHomeDir()
	_, err := os.Stat(filepath.Join(home, ".postgresql", "postgresql.key"))
	return err == nil
}
