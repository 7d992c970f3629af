package database

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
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

var errHiddenSchema = errors.New("the connection pooler cannot select the URL's schema: " +
	"make it the user's default with ALTER ROLE … SET search_path, or connect directly")

func openPostgres(u url) (*sql.DB, error) {
	config, err := postgresConfig(u)
	if err != nil {
		return nil, err
	}

	plain := stdlib.GetConnector(*config)
	schemas := cmp.Or(u.options["schema"], u.options["currentSchema"], u.options["schema_search_path"], u.options["search_path"])
	if schemas == "" {
		return sql.OpenDB(plain), nil
	}
	if u.options["schema"] != "" { // Prisma's is one name, whose case matters
		schemas = pgx.Identifier{schemas}.Sanitize()
	}

	config = config.Copy()
	config.RuntimeParams["search_path"] = schemas
	return sql.OpenDB(schemaConnector{stdlib.GetConnector(*config), plain, schemas}), nil
}

// schemaConnector selects a search path.
type schemaConnector struct {
	driver.Connector                  // sends it with the login
	plain            driver.Connector // does not
	schemas          string
}

func (c schemaConnector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok && strings.Contains(refusal.Message, "unsupported startup parameter") {
		return c.connectPooled(ctx)
	}
	return conn, err
}

// connectPooled connects to PgBouncer, which refuses a search path at the login, and would pass a SET on to its other
// clients. The default path must therefore lead to the same table.
func (c schemaConnector) connectPooled(ctx context.Context) (driver.Conn, error) {
	conn, err := c.plain.Connect(ctx)
	if err != nil {
		return nil, err
	}

	var same bool
	err = pgx.BeginFunc(ctx, conn.(*stdlib.Conn).Conn(), func(tx pgx.Tx) error {
		const table = "coalesce(to_regclass('qserver_outbox')::oid, 0)"
		var byDefault uint32
		if err := tx.QueryRow(ctx, "SELECT "+table).Scan(&byDefault); err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, "SELECT set_config('search_path', $1, true)", c.schemas); err != nil {
			return err
		}
		return tx.QueryRow(ctx, "SELECT "+table+" = $1", byDefault).Scan(&same)
	})
	if err != nil || !same {
		conn.Close()
		return nil, cmp.Or(err, errHiddenSchema)
	}
	return conn, nil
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
