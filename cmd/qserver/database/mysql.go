package database

import (
	"cmp"
	"database/sql"
	"net"
	"strings"

	"github.com/go-sql-driver/mysql"
)

func openMySQL(u url) (*sql.DB, error) {
	config, err := mysqlConfig(u)
	if err != nil {
		return nil, err
	}
	connector, err := mysql.NewConnector(config)
	if err != nil {
		return nil, err
	}
	return sql.OpenDB(connector), nil
}

func mysqlConfig(u url) (*mysql.Config, error) {
	if len(u.hosts) > 1 {
		return nil, invalid("expected one host for MySQL")
	}
	name, socket := cmp.Or(u.hosts[0].name, "localhost"), cmp.Or(u.options["unix_socket"], u.options["socketPath"], u.options["socket"])
	if inner, ok := strings.CutPrefix(socket, "("); ok { // as Prisma allows
		socket = strings.TrimSuffix(inner, ")")
	}
	if strings.HasPrefix(name, "/") {
		name, socket = "localhost", cmp.Or(socket, name)
	}

	config := mysql.NewConfig()
	config.User, config.Passwd, config.DBName = u.user, u.password, u.name
	config.InterpolateParams = true                      // saves two round trips for each statement
	config.Logger = &mysql.NopLogger{}                   // the relay reports errors, at a bounded rate
	config.Params = map[string]string{"autocommit": "1"} // whatever the server's default
	config.Net, config.Addr = "tcp", net.JoinHostPort(name, cmp.Or(u.hosts[0].port, "3306"))
	if socket != "" {
		config.Net, config.Addr = "unix", socket
	}

	// The server may ignore the character set of the login.
	if err := config.Apply(mysql.Charset("utf8mb4", "")); err != nil {
		return nil, err
	}

	security, err := parseMySQLTLS(u.options)
	if err != nil {
		return nil, err
	}
	config.AllowFallbackToPlaintext = security.mode == preferred
	config.TLS, err = security.config(name)
	return config, err
}
