//go:build e2e

package workers

import (
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

const outboxPassword = "p@ss/wörd:%#?"

// outboxDatabase has the manual's table. The user relay may change it, and reader may only read it. Both need TLS.
type outboxDatabase struct {
	address string
	do      func(statements string) string // returns the values of the last one
}

func (d outboxDatabase) url(scheme, user, options string) string {
	return fmt.Sprintf("%s://%s@%s/shop?%s", scheme, url.UserPassword(user, outboxPassword), d.address, options)
}

func (d outboxDatabase) awaitEmpty(t testing.TB) {
	t.Helper()
	harness.Eventually(t, "an empty outbox", func() bool { return d.do("SELECT count(*) FROM qserver_outbox") == "0" })
}

func outboxExample(t testing.TB, text string) string {
	t.Helper()
	return pageExample(t, "outbox.md", text)
}

// pageExample returns the first code block of a page of the manual that contains text.
func pageExample(t testing.TB, page, text string) string {
	t.Helper()
	for _, block := range harness.CodeBlocks(t, "../../docs/"+page) {
		if strings.Contains(block.Text, text) {
			return block.Text
		}
	}
	t.Fatalf("docs/%s has no code block with %q", page, text)
	return ""
}

func outboxPython(t testing.TB, args ...string) string {
	t.Helper()
	out, err := harness.BoundedCommand(t, servicesProgram(t, "python"), args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%q: %v\n%s", args, err, out)
	}
	return strings.TrimSpace(string(out))
}

func startOutboxPostgres(t testing.TB, ca *harness.Authority) (*harness.Postgres, outboxDatabase) {
	t.Helper()
	if postgresPrograms() == "" {
		testmode.NotInstalled(t, "PostgreSQL")
	}
	p := harness.StartPostgres(t, postgresPrograms())
	cert, key := ca.Issue(t, p.Dir, "postgres", 2)
	rules := "local all all trust\nlocal replication all trust\nhostssl all all 127.0.0.1/32 scram-sha-256\n"
	if err := os.WriteFile(filepath.Join(p.Dir, "data/pg_hba.conf"), []byte(rules), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := harness.BoundedCommand(t, "chown", "--reference", p.Dir, cert, key).CombinedOutput(); err != nil {
		t.Fatalf("chown: %v\n%s", err, out)
	}
	p.Do("postgres", fmt.Sprintf(`ALTER SYSTEM SET ssl = on; ALTER SYSTEM SET ssl_cert_file = '%s'; ALTER SYSTEM SET ssl_key_file = '%s';
		CREATE DATABASE shop; CREATE USER relay PASSWORD '%[3]s'; CREATE USER reader PASSWORD '%[3]s';`, cert, key, outboxPassword))

	address := harness.FreeAddress(t)
	p.Stop(syscall.SIGINT)
	p.Port = harness.PortOf(address)
	p.Start()
	p.Do("shop", outboxExample(t, "bigserial")+
		"GRANT SELECT, UPDATE, DELETE ON qserver_outbox TO relay; GRANT SELECT ON qserver_outbox TO reader")
	return p, outboxDatabase{address, func(statements string) string { return p.Do("shop", statements) }}
}

// reserveStandby returns a stopped server, and its database once copyToStandby has filled it.
func reserveStandby(t testing.TB) (*harness.Postgres, outboxDatabase) {
	t.Helper()
	standby, address := harness.StartPostgres(t, postgresPrograms()), harness.FreeAddress(t)
	standby.Stop(syscall.SIGINT)
	standby.Port = harness.PortOf(address)
	return standby, outboxDatabase{address, func(statements string) string { return standby.Do("shop", statements) }}
}

// copyToStandby replaces the data of a stopped server, which then starts read-only.
func copyToStandby(t testing.TB, primary, standby *harness.Postgres) {
	t.Helper()
	data := filepath.Join(standby.Dir, "data")
	if err := os.RemoveAll(data); err != nil {
		t.Fatal(err)
	}
	for _, line := range [][]string{
		{filepath.Join(postgresPrograms(), "pg_basebackup"), "-h", primary.Dir, "-p", primary.Port, "-U", "postgres", "-D", data,
			"--write-recovery-conf", "--checkpoint=fast", "--no-sync"},
		{"chown", "-R", "--reference", standby.Dir, data},
	} {
		if out, err := harness.BoundedCommand(t, line[0], line[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", line[0], err, out)
		}
	}
}

const mysqlConnect = `import pymysql, sys
cursor = pymysql.connect(unix_socket=sys.argv[1], user="root", database="shop", autocommit=True, ssl_disabled=True).cursor()
`

// startOutboxMySQL also returns the server and its socket.
func startOutboxMySQL(t testing.TB, ca *harness.Authority) (outboxDatabase, *harness.Process, string) {
	t.Helper()
	mysqld, dir, address := servicesProgram(t, "mysqld"), harness.DataDir(t), harness.FreeAddress(t)
	cert, key := ca.Issue(t, dir, "mysql", 3)
	socket, script := filepath.Join(dir, "socket"), filepath.Join(dir, "init.sql")
	if err := os.WriteFile(script, []byte("CREATE DATABASE shop;\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	flags := []string{
		"--no-defaults", "--user=root", "--datadir=" + filepath.Join(dir, "data"), "--skip-log-bin", "--performance-schema=off",
		"--innodb-doublewrite=off", "--innodb-redo-log-capacity=8M", "--innodb-flush-log-at-trx-commit=0", "--auto-generate-certs=off",
		"--sha256-password-auto-generate-rsa-keys=off", "--caching-sha2-password-auto-generate-rsa-keys=off",
	}
	if out, err := harness.BoundedCommand(t, mysqld, append(flags, "--initialize-insecure")...).CombinedOutput(); err != nil {
		t.Fatalf("mysqld: %v\n%s", err, out)
	}
	server := harness.Spawn(t, exec.Command(mysqld, append(flags, "--bind-address=127.0.0.1", "--port="+harness.PortOf(address),
		"--socket="+socket, "--mysqlx=off", "--init-file="+script, "--ssl-cert="+cert, "--ssl-key="+key, "--ssl-ca="+ca.File,
		"--init-connect=SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED")...)) // for all users but root
	awaitPrinted(t, server, "ready for connections")

	db := outboxDatabase{address, func(statements string) string {
		return outboxPython(t, "-c", mysqlConnect+`for statement in sys.argv[2].strip("; \n").split(";"):
    cursor.execute(statement)
print(*(value for row in cursor.fetchall() for value in row))`, socket, statements)
	}}
	db.do(outboxExample(t, "utf8mb4_bin") + fmt.Sprintf(`
		CREATE USER relay IDENTIFIED BY '%[1]s', reader IDENTIFIED BY '%[1]s' REQUIRE SSL;
		GRANT SELECT, UPDATE, DELETE ON qserver_outbox TO relay; GRANT SELECT ON qserver_outbox TO reader`, outboxPassword))
	return db, server, socket
}

func awaitPrinted(t testing.TB, process *harness.Process, text string) {
	t.Helper()
	harness.Await(t, text, func() error {
		running, output := process.Running(), process.Output()
		if strings.Contains(output, text) {
			return nil
		}
		if !running {
			t.Fatalf("the process ended without printing %q:\n%s", text, output)
		}
		return fmt.Errorf("the output is:\n%s", output)
	})
}
