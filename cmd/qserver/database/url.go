package database

import (
	"errors"
	"fmt"
	"net"
	neturl "net/url"
	"regexp"
	"strings"
)

const (
	postgresKind = "postgresql"
	mysqlKind    = "mysql"
	sqliteKind   = "sqlite"
)

// kinds maps each scheme to its kind of database.
var kinds = map[string]string{
	"postgres": postgresKind, "postgresql": postgresKind, "postgis": postgresKind, "pgsql": postgresKind, "psql": postgresKind,
	"mysql": mysqlKind, "mysql2": mysqlKind, "mysqlgis": mysqlKind, "mariadb": mysqlKind, "trilogy": mysqlKind,
	"sqlite": sqliteKind, "sqlite3": sqliteKind, "spatialite": sqliteKind, "file": sqliteKind,
}

// Package net/url refuses several hosts, a socket's path as the host, and many passwords that the frameworks accept.
var (
	urlPattern    = regexp.MustCompile(`^(\w+)(?:\+\w+)?:([^?]*)(?:\?(.*))?$`) // as in postgresql+psycopg2:
	hostPattern   = regexp.MustCompile(`^(?:\[(.+)\]|([^:]*))(?::(\d{0,5}))?$`)
	escapePattern = regexp.MustCompile(`%[[:xdigit:]]{2}`)

	// goMySQLPattern matches the form of Go's MySQL driver, before which golang-migrate puts a scheme.
	goMySQLPattern = regexp.MustCompile(`^(mysql://)?(?:(.*)@)?(?:tcp\(([^()/@?]*)\)|unix\((/[^()@]*)\))(/.*)$`)

	tlsOption = regexp.MustCompile(`(?i)ssl|tls`) // is never ignored, however it is spelled
)

var errUnescaped = invalid("check the port, and write any /, ? or @ in the password or a name as %%2F, %%3F or %%40")

var errIdentity = invalid("sslidentity is not supported: convert its file with openssl pkcs12 -nodes, " +
	"and give the result as sslcert and sslkey, and the CA as sslrootcert (PostgreSQL) or ssl-ca (MySQL)")

func invalid(format string, args ...any) error {
	return fmt.Errorf("invalid database URL: "+format, args...)
}

type url struct {
	kind           string
	name           string // of the database, or SQLite's file
	hosts          []host
	user, password string
	options        map[string]string
}

// host is a server's address. Either part may be empty.
type host struct{ name, port string }

// parseURL quotes no part of text in its errors, because any could be the password.
func parseURL(text string) (url, error) {
	if text = strings.TrimSpace(text); text == "" {
		return url{}, errors.New("no database: set DATABASE_URL or -database")
	}
	match := urlPattern.FindStringSubmatch(fromGoMySQL(text))
	if match == nil || kinds[strings.ToLower(match[1])] == "" {
		return url{}, invalid("expected one that starts with postgresql://, mysql:// or sqlite://")
	}

	scheme, rest, query := strings.ToLower(match[1]), match[2], match[3]
	if kinds[scheme] == sqliteKind {
		return parseFileURL(scheme, rest)
	}
	return parseServerURL(scheme, rest, query)
}

// fromGoMySQL rewrites user:password@tcp(host)/database as a URL. It returns any other text unchanged.
func fromGoMySQL(text string) string {
	match := goMySQLPattern.FindStringSubmatch(text)
	if match == nil {
		return text
	}

	scheme, login, address, socket, rest := match[1], match[2], match[3], match[4], match[5]
	if scheme == "" { // the driver takes the login literally
		login = strings.NewReplacer("%", "%25", "/", "%2F", "?", "%3F").Replace(login)
	}
	return "mysql://" + login + "@" + address + neturl.PathEscape(socket) + rest
}

func parseFileURL(scheme, rest string) (url, error) {
	path, hasSlashes := strings.CutPrefix(rest, "//")
	if hasSlashes && scheme != "sqlite3" && scheme != "file" { // in Django's URLs, an absolute path needs four slashes
		path = strings.TrimPrefix(path, "/")
	}

	if path = unescape(path); path == "" || path == ":memory:" {
		return url{}, invalid("expected SQLite's file, as in sqlite:////var/lib/shop.db")
	}
	if strings.HasPrefix(path, "/") {
		path = "/" + strings.TrimLeft(path, "/")
	}
	return url{kind: sqliteKind, name: path}, nil
}

func parseServerURL(scheme, rest, query string) (url, error) {
	rest, hasSlashes := strings.CutPrefix(rest, "//")
	if !hasSlashes {
		return url{}, invalid("expected %s://user:password@host/database", scheme)
	}
	authority, name, hasName := strings.Cut(rest, "/")
	passwordIsCut := strings.Contains(name, "@") || !hasName && strings.Contains(query, "@")
	if passwordIsCut && strings.Contains(authority, ":") {
		return url{}, errUnescaped
	}

	at := strings.LastIndex(authority, "@")
	user, password, _ := strings.Cut(authority[:max(at, 0)], ":")
	u := url{kind: kinds[scheme], name: unescape(name), user: unescape(user), password: unescape(password), options: map[string]string{}}

	for text := range strings.SplitSeq(authority[at+1:], ",") {
		match := hostPattern.FindStringSubmatch(text)
		if match == nil {
			return url{}, errUnescaped
		}
		u.hosts = append(u.hosts, host{unescape(match[1] + match[2]), match[3]})
	}

	for option := range strings.SplitSeq(query, "&") {
		key, value, _ := strings.Cut(option, "=")
		if strings.Contains(key, "@") {
			return url{}, errUnescaped
		}
		switch key, value = unescape(key), unescape(value); key {
		case "":
		case "sslidentity": // Prisma's PKCS #12 file, whose usual ciphers Go lacks
			return url{}, errIdentity
		case "user":
			u.user = value
		case "password":
			u.password = value
		default:
			u.options[key] = value
		}
	}
	return u, nil
}

// unescape leaves a % that starts no escape as it is.
func unescape(text string) string {
	return escapePattern.ReplaceAllStringFunc(text, func(escape string) string {
		char, _ := neturl.PathUnescape(escape)
		return char
	})
}

// String omits the login and the options.
func (u url) String() string {
	if u.kind == sqliteKind {
		return u.name
	}

	var hosts []string
	for _, h := range u.hosts {
		hosts = append(hosts, strings.TrimSuffix(net.JoinHostPort(h.name, h.port), ":"))
	}
	return u.kind + "://" + strings.Join(hosts, ",") + "/" + u.name
}
