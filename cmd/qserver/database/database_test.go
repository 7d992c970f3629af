package database

import (
	"crypto/tls"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

func mustParse(t *testing.T, text string) url {
	t.Helper()
	u, err := parseURL(text)
	if err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return u
}

func TestURLs(t *testing.T) {
	for text, want := range map[string]string{
		"postgres://u:p%40%2F+%@h:5/db?pool=5\n":       "postgresql://h:5/db u p@/+%",
		"postgresql+psycopg2://u:p@#x@[::1]:5,b/db":    "postgresql://[::1]:5,b/db u p@#x",
		"postgis://%2Frun%2Fpg/db?user=a@b&password=p": "postgresql:///run/pg/db a@b p",
		"MySQL2://u:w%C3%B6rd@h/db":                    "mysql://h/db u wörd",
		"u:p%40/?@x@tcp(h:5)/db?loc=Asia/Tokyo":        "mysql://h:5/db u p%40/?@x",
		"mysql://u:p%40@tcp([::1]:5)/db":               "mysql://[::1]:5/db u p@",
		"mysql:p@unix(/run/s)/db":                      "mysql:///run/s/db mysql p",
		"file:./dev.db?connection_limit=1":             "./dev.db  ",
		"file:///a.db":                                 "/a.db  ",
		"sqlite:///a.db":                               "a.db  ",
		"sqlite:////a.db":                              "/a.db  ",
		"sqlite:/a.db":                                 "/a.db  ",
		"sqlite3:///a.db?timeout=5000":                 "/a.db  ",
		"sqlite3:storage/a%20b.db":                     "storage/a b.db  ",
	} {
		if u := mustParse(t, text); fmt.Sprint(u, " ", u.user, " ", u.password) != want {
			t.Errorf("%q: got %s %s %s, want %s", text, u, u.user, u.password, want)
		}
	}
}

func TestInvalidURLsShowNoPassword(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "missing")
	for text, reason := range map[string]string{
		"":                          "DATABASE_URL",
		"u:secret@h":                "starts with",
		"sqlite://":                 "SQLite's file",
		"mysql:u:secret@h":          "expected mysql://",
		"mysql://u:12/secret@h/db":  "%2F",
		"mysql://u:1?secret@h/db":   "%2F",
		"mysql://u:a@b/secret@h/db": "%2F",
		"mysql://u:a@secret?b@h/db": "%2F",
		"mysql://u:/secret?b@h/db":  "%2F",
		"mysql://u:secret/db":       "%2F",
		"mysql://u:secret@a,b/db":   "one host",

		"mysql://u:secret@h/db?ssl_mod=required":                     "sslmod",
		"mysql://u:secret@h/db?ssl_mode=yes":                         "ssl-mode among",
		"mysql://u:secret@h/db?useSSL=true":                          "usessl",
		"mysql://u:secret@h/db?tls=custom":                           "skip-verify",
		"u:secret@tcp(h)/db?sslaccept=yes":                           "strict",
		"mysql://u:secret@h/db?sslidentity=a.p12&sslpassword=secret": "openssl pkcs12",
		"mysql://u:secret@h/db?ssl=verify-full":                      "true or false",
		`mysql://u:secret@h/db?ssl={"passphrase":"secret"}`:          "rejectUnauthorized",
		"mysql://u:secret@h/db?sslca=" + missing:                     "no such file",
		"mysql://u:secret@h/db?sslcert=" + missing:                   "no such file",
		"mysql://u:secret@h/db?sslcapath=" + t.TempDir():             "no certificate",

		"postgres://u:secret@h/db?ssl-mode=verify-full":              "ssl-mode",
		"postgres://u:secret@h/db?SSLMode=require":                   "SSLMode",
		"postgres://u:secret@h/db?sslaccept=yes":                     "strict",
		"postgres://u:secret@h/db?tls=true":                          "option tls",
		"postgres://u:secret@h/db?gssencmode=require":                "gssencmode",
		"postgres://u:a'%20secret@h/db?sslmode=x&sslpassword=secret": "sslmode is invalid",
		"postgres://u:secret@h/db?sslrootcert=" + missing:            "no such file",
	} {
		if _, err := Open(text); err == nil || !strings.Contains(err.Error(), reason) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %v, want an error with %q and without the password", text, err, reason)
		}
	}
}

func TestMySQLModes(t *testing.T) {
	for query, want := range map[string]string{
		"charset=utf8": preferred, "ssl=true": verifyIdentity, "ssl-mode=required": required, "ssl_disabled=1": disabled,
		"sslca=f": verifyCA, "ssl_ca=f&ssl_verify_identity=true": verifyIdentity, "sslmode=verify-full": verifyIdentity,
		"ssl_mode=SSL_MODE_VERIFY_CA": verifyCA, "ssl_mode=required&sslverify=true": verifyIdentity,
		"ssl-mode=PREFERRED&ssl=true": required, "ssl-mode=DISABLED&ssl-ca=f": disabled,
		"ssl=true&ssl_verify_cert=false": required, "ssl=true&ssl-ca=f": verifyCA, "ssl=false": preferred,
		"sslaccept=strict": verifyIdentity, "sslaccept=accept_invalid_certs": required, "sslaccept=strict&ssl-mode=DISABLED": verifyIdentity,
		"tls=true": verifyIdentity, "tls=skip-verify": required, "tls=preferred": preferred, "tls=false": disabled,
		"tls=false&sslverify=true": verifyIdentity, "tls=skip-verify&ssl-mode=VERIFY_CA": verifyCA,
		`ssl={"rejectUnauthorized":true}`: verifyIdentity, "ssl={}": verifyIdentity, `ssl={"rejectUnauthorized":false}`: required,
	} {
		if got, err := parseMySQLTLS(mustParse(t, "mysql://h/db?"+query).options); err != nil || got.mode != want {
			t.Errorf("%s: got %s and %v, want %s", query, got.mode, err, want)
		}
	}
}

func TestMySQLChecksTheNameWithoutAnAuthority(t *testing.T) {
	config, err := mysqlConfig(mustParse(t, "mysql://h/db?ssl-mode=VERIFY_CA"))
	if err != nil || config.TLS.InsecureSkipVerify {
		t.Errorf("got %v, or a configuration that accepts anyone's public certificate", err)
	}
}

func TestMySQLAddresses(t *testing.T) {
	for text, want := range map[string]string{
		"mysql:///db":                        "tcp localhost:3306 true",
		"mysql://[::1]:5/db?ssl=true":        "tcp [::1]:5 false",
		"mysql://%2Frun%2Fs/db":              "unix /run/s true",
		"mysql://h/db?socket=(/run/s)":       "unix /run/s true",
		"mysql://h/db?socketPath=/run/s":     "unix /run/s true",
		"u:p@unix(/run/s)/db":                "unix /run/s true",
		"u:p@tcp(h)/db?tls=true":             "tcp h:3306 false",
		"mysql://h/db?socket=/run/s":         "unix /run/s true",
		"mysql://h/db?unix_socket=/s&ssl=on": "unix /s false",
	} {
		config, err := mysqlConfig(mustParse(t, text))
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(config.Net, " ", config.Addr, " ", config.AllowFallbackToPlaintext); got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

func TestPostgresOptions(t *testing.T) {
	config, err := postgresConfig(mustParse(t, `postgres://u:a'b\c d@a:1,b:2/db?pool=5&pgbouncer=true&keepalives=1&ssl=true`))
	if err != nil {
		t.Fatal(err)
	}
	if config.Password != `a'b\c d` || config.RuntimeParams["pool"]+config.RuntimeParams["keepalives"] != "" {
		t.Errorf("got the password %s and the parameters %v", config.Password, config.RuntimeParams)
	}
	if len(config.Fallbacks) != 1 || config.Fallbacks[0].Port != 2 || config.Fallbacks[0].TLSConfig == nil || config.ValidateConnect == nil {
		t.Errorf("got the other hosts %+v, want only b:2, with TLS and a check that it is writable", config.Fallbacks)
	}
}

// describeTLS says what a connection checks, and against which CA.
func describeTLS(config *tls.Config, plaintext bool) string {
	switch {
	case config == nil:
		return "plaintext"
	case plaintext:
		return "optional"
	case len(config.Certificates) > 0 || config.GetClientCertificate != nil:
		return "client certificate"
	case !config.InsecureSkipVerify && config.RootCAs != nil:
		return "name and CA"
	case !config.InsecureSkipVerify:
		return "name"
	case config.VerifyPeerCertificate != nil || config.VerifyConnection != nil:
		return "CA"
	}
	return "nothing"
}

func TestWhatTLSVerifies(t *testing.T) {
	ca := harness.NewAuthority(t, t.TempDir(), "ca")
	cert, key := ca.Issue(t, t.TempDir(), "relay", 2)
	files := strings.NewReplacer("$CA", ca.File, "$CERT", cert, "$KEY", key)
	for text, want := range map[string]string{
		"postgres://h/db":                                                                "optional",
		"postgres://h/db?sslmode=require":                                                "nothing",
		"postgres://h/db?sslmode=no-verify":                                              "nothing",
		"postgres://h/db?sslmode=no-verify&sslrootcert=$CA":                              "nothing",
		"postgres://h/db?ssl=no-verify":                                                  "nothing",
		"postgres://h/db?ssl=true":                                                       "name",
		"postgres://h/db?ssl=1":                                                          "name",
		"postgres://h/db?ssl=0":                                                          "plaintext",
		"postgres://h/db?sslrootcert=$CA":                                                "CA",
		"postgres://h/db?sslaccept=strict":                                               "name",
		"postgres://h/db?sslmode=require&sslaccept=strict&sslcert=$CA":                   "name and CA",
		"postgres://h/db?sslmode=require&sslaccept=accept_invalid_certs&sslcert=$CA":     "nothing",
		"postgres://h/db?sslmode=verify-full&sslaccept=accept_invalid_certs&sslcert=$CA": "name and CA",
		"postgres://h/db?sslmode=require&sslcert=$CERT&sslkey=$KEY":                      "nothing", // the driver hides the certificate

		"mysql://h/db?sslaccept=strict":                           "name",
		"mysql://h/db?sslaccept=strict&sslcert=$CA":               "name and CA",
		"mysql://h/db?sslcert=$CA":                                "CA",
		"mysql://h/db?sslaccept=accept_invalid_certs&sslcert=$CA": "nothing",
		"mysql://h/db?sslcert=$CERT&sslkey=$KEY":                  "client certificate",
	} {
		var got string
		if u := mustParse(t, files.Replace(text)); u.kind == postgresKind {
			config, err := postgresConfig(u)
			must(t, err)
			got = describeTLS(config.TLSConfig, len(config.Fallbacks) > 0)
		} else {
			config, err := mysqlConfig(u)
			must(t, err)
			got = describeTLS(config.TLS, config.AllowFallbackToPlaintext)
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

func TestSQLiteCreatesNoFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "a b?#%.db")
	open := func() *sql.DB {
		db, err := Open("sqlite3:" + strings.ReplaceAll(file, "?", "%3F"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { db.Close() })
		return db
	}

	if open().Ping() == nil {
		t.Error("a missing file opened")
	}
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := open().Exec("CREATE TABLE t (a)"); err != nil {
		t.Error(err)
	}
}
