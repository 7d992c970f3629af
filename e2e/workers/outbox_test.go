//go:build e2e

package workers

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

func startRelay(t testing.TB, database string, variables ...string) *harness.Process {
	t.Helper()
	cmd := exec.Command(harness.Binary(t), "relay")
	cmd.Env = append(append(harness.Environ(), "DATABASE_URL="+database), variables...)
	return harness.Spawn(t, cmd)
}

func relayVariables(s *harness.Process) []string {
	return []string{"QSERVER_URL=" + patientURL(s.Addr)}
}

func wantRelayRefused(t *testing.T, relay *harness.Process, reason string) {
	t.Helper()
	awaitPrinted(t, relay, reason)
	relay.WantExit(1)
	if strings.Contains(relay.Output(), "p@ss") || strings.Contains(relay.Output(), "p%40ss") {
		t.Errorf("the relay showed the password:\n%s", relay.Output())
	}
}

// relayExample runs the manual's SQL and a rollback, beside a bad row, and takes the jobs.
func relayExample(t *testing.T, db outboxDatabase, s *harness.Process) {
	t.Helper()
	const insert = "INSERT INTO qserver_outbox (queue, body, options) VALUES "
	db.do("CREATE TABLE orders (id int, item text); BEGIN;" + insert + "('ship', 'rolled back', NULL); ROLLBACK;" +
		insert + "('ship', 'bad', '[]');" + outboxExample(t, "INSERT INTO orders") +
		insert + `('ship', 'zoë 🎉 %s', '{"group": "ann"}'); DROP TABLE orders`)
	harness.Eventually(t, "only the bad row", func() bool { return db.do("SELECT count(*) FROM qserver_outbox") == "1" })

	if oldest := db.do(pageExample(t, "alerts.md", "SELECT created_at")); !strings.Contains(oldest, "expected a JSON object") {
		t.Errorf("the alert's query returned %q, want the bad row", oldest)
	}
	db.do("DELETE FROM qserver_outbox WHERE error = 'invalid options: expected a JSON object'")
	wantRelayed(t, s, "7", "zoë 🎉 %s")
}

func wantRelayed(t *testing.T, s *harness.Process, bodies ...string) {
	t.Helper()
	harness.Eventually(t, "the relayed jobs", func() bool { return s.State(t, "ship").Ready == len(bodies) })
	conn := s.Connect(t)
	for _, body := range bodies {
		conn.WantTaken("ship", body)
		conn.Do("delete ship\r\n", "DELETED")
	}
}

// writeWithDjango runs the manual's writer, after the statements of before. database is the Python source of its settings, and
// bodies of a list.
func writeWithDjango(t *testing.T, database, bodies string, before ...string) {
	t.Helper()
	outboxPython(t, "-c", `from django.conf import settings
from django.db import transaction
settings.configure(DATABASES={"default": `+database+`})
`+outboxExample(t, "django.db")+"\n"+strings.Join(before, "\n")+`
for body in ["rolled back"] + `+bodies+`:
    with transaction.atomic():
        enqueue("ship", body)
        transaction.set_rollback(body == "rolled back")`)
}

// escapedJSON changes if PostgreSQL converts it between text and bytea. jsonBodies has it as str and as bytes.
const (
	escapedJSON = `{"path": "C:\\zoë"}`
	jsonBodies  = `[r'` + escapedJSON + `', r'` + escapedJSON + `'.encode()]`
)

func TestOutboxOnPostgres(t *testing.T) {
	t.Parallel()
	ca := harness.NewAuthority(t, t.TempDir(), "ca")
	postgres, db := startOutboxPostgres(t, ca)
	prod := harness.StartProduction(t)
	prod.AddUser("relay", "put=ship count=counted")
	leader, server := prod.Leader(), "QSERVER_URL="+prod.URL("relay")
	patient, tls := server+"&"+patientOptions, "pool=5&sslmode=verify-full&sslrootcert="+ca.File

	wantRelayRefused(t, startRelay(t, db.url("postgres", "reader", tls), patient), "permission denied")
	wantRelayRefused(t, startRelay(t, db.url("postgres", "nobody", tls), patient), "authentication failed")
	wantRelayRefused(t, startRelay(t, db.url("postgres", "relay", tls+"&schema=other"), patient), "does not exist")
	wantRelayRefused(t, startRelay(t, db.url("postgres", "relay", tls+"&dbname=typo"), patient), `"typo" does not exist`)
	replica := tls + "&options=-c%20default_transaction_read_only%3Don"
	wantRelayRefused(t, startRelay(t, db.url("postgres", "relay", replica), patient), "read-only")
	stranger := strings.Replace(patient, "//relay:", "//nobody:", 1)
	wantRelayRefused(t, startRelay(t, db.url("postgres", "relay", tls), stranger), "authentication")

	relay := startRelay(t, db.url("postgresql+psycopg2", "relay", tls+"&schema=public"), server+"&timeout=1")
	relayExample(t, db, leader)
	django := fmt.Sprintf(`{"ENGINE": "django.db.backends.postgresql", "NAME": "shop", "USER": "postgres", "HOST": %q, "PORT": %q}`,
		postgres.Dir, postgres.Port)
	writeWithDjango(t, django, jsonBodies)
	wantRelayed(t, leader, escapedJSON, escapedJSON)

	thaw := func() { postgres.SignalAll(syscall.SIGCONT) }
	t.Cleanup(thaw)
	postgres.SignalAll(syscall.SIGSTOP)
	awaitPrinted(t, relay, `"the outbox waits" error="database`)
	thaw()

	db.awaitEmpty(t)
	db.do(`ALTER TABLE qserver_outbox ALTER body TYPE bytea USING '';
		INSERT INTO qserver_outbox (queue, body, options) VALUES ('counted', '', '{"batch": "ship:b"}'), ('forbidden', '', NULL),
			('ship', '', '{"batch": "counted:b"}')`)
	writeWithDjango(t, django, jsonBodies+` + [b"\x00\xff\\"]`)
	wantRelayed(t, leader, escapedJSON, escapedJSON, "\x00\xff\\")
	awaitPrinted(t, relay, `waits for the queue" queue=counted`)
	awaitPrinted(t, relay, `waits for the queue" queue=forbidden`)
	db.do("DELETE FROM qserver_outbox WHERE queue <> 'ship' OR error LIKE '%counted%'")
	db.awaitEmpty(t)

	prod.Followers()[0].Kill()
	db.do(`SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'relay';
		INSERT INTO qserver_outbox (queue, body) VALUES ('ship', 'reconnected')`)
	wantRelayed(t, leader, "reconnected")
	db.awaitEmpty(t)
	relay.Signal(syscall.SIGTERM)
	relay.WantExit(0)
}

func TestOutboxOnMySQL(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()
	ca, stranger := harness.NewAuthority(t, t.TempDir(), "ca"), harness.NewAuthority(t, t.TempDir(), "stranger")
	db, mysql, socket := startOutboxMySQL(t, ca)
	s := harness.StartProgram(t, harness.Binary(t))
	tls := "ssl-mode=VERIFY_IDENTITY&ssl-ca="

	// Its row, which never commits, must neither become a job nor hold up the deletion of others.
	open := harness.Spawn(t, exec.Command(servicesProgram(t, "python"), "-uc", mysqlConnect+`cursor.execute("BEGIN")
cursor.execute("INSERT INTO qserver_outbox (queue, body) VALUES ('ship', 'open')")
print("inserted")
__import__("signal").pause()`, socket))
	awaitPrinted(t, open, "inserted")

	// The certificate lacks the name of this host, which is reached through the socket.
	misnamed := outboxDatabase{address: "other.invalid"}
	db.do("CREATE USER certified IDENTIFIED BY '" + outboxPassword + "' REQUIRE X509; GRANT ALL ON qserver_outbox TO certified")
	for url, reason := range map[string]string{
		db.url("mysql", "reader", tls+ca.File):                        "command denied",
		db.url("mysql", "certified", tls+ca.File):                     "Access denied",
		db.url("mysql", "relay", tls+stranger.File):                   "unknown authority",
		db.url("mysql", "relay", "sslca="+stranger.File):              "unknown authority",
		misnamed.url("mysql", "relay", tls+ca.File+"&socket="+socket): "not other.invalid",
	} {
		wantRelayRefused(t, startRelay(t, url, relayVariables(s)...), reason)
	}

	cert, key := ca.Issue(t, t.TempDir(), "relay", 4)
	options := fmt.Sprintf("ssl_mode=verify_ca&ssl_ca=%s&ssl_cert=%s&ssl_key=%s&unix_socket=%s", ca.File, cert, key, socket)
	relay := startRelay(t, misnamed.url("mysql+pymysql", "certified", options), relayVariables(s)...)
	relayExample(t, db, s)
	django := fmt.Sprintf(`{"ENGINE": "django.db.backends.mysql", "NAME": "shop", "USER": "root", "HOST": %q}`, socket)
	writeWithDjango(t, django, jsonBodies)
	wantRelayed(t, s, escapedJSON, escapedJSON)
	relay.Kill()

	open.Kill()
	db.do("ALTER TABLE qserver_outbox MODIFY body longblob NOT NULL; INSERT INTO qserver_outbox (queue, body) VALUES ('ship', x'00ff5c')")
	relay = startRelay(t, db.url("mysql2", "relay", tls+ca.File), "QSERVER_URL="+s.Addr+"?timeout=1")
	wantRelayed(t, s, "\x00\xff\\")

	mysql.Suspend()
	awaitPrinted(t, relay, `"the outbox waits" error="database`)
	mysql.Resume()
	db.do("INSERT INTO qserver_outbox (queue, body) VALUES ('ship', 'thawed')")
	wantRelayed(t, s, "thawed")
}

// TestOutboxWriters runs the manual's examples on SQLite.
func TestOutboxWriters(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "shop.db")
	db := outboxDatabase{do: func(statements string) string {
		return outboxPython(t, "-c", `import sqlite3, sys
db = sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None)
print(*[value for statement in sys.argv[2].split(";") for row in db.execute(statement) for value in row])`, file, statements)
	}}
	db.do(outboxExample(t, "randomblob"))
	s := harness.StartProgram(t, harness.Binary(t))
	relay := startRelay(t, "sqlite3:"+file, relayVariables(s)...)
	t.Cleanup(func() { t.Logf("the relay printed:\n%s", relay.Output()) })
	relayExample(t, db, s)

	// Another connection holds the write lock, as the relay may. SQLite waits for it only if the transaction has not read yet.
	django := fmt.Sprintf(`{"ENGINE": "django.db.backends.sqlite3", "NAME": %q, "OPTIONS": {"timeout": 60}}`, file)
	writeWithDjango(t, django, jsonBodies, "import sqlite3, threading", "connection.ensure_connection()",
		fmt.Sprintf("other = sqlite3.connect(%q, timeout=60, check_same_thread=False)", file),
		`other.execute("BEGIN IMMEDIATE")`, "threading.Timer(0.5, other.rollback).start()")
	wantRelayed(t, s, escapedJSON, escapedJSON)

	// The worker's own process writes the rows, which saves a boot of Rails.
	application := filepath.Join(dir, "application.rb")
	source := `require "./config/environment"
` + outboxExample(t, "class OutboxAdapter") + `
class ShipJob < ActiveJob::Base
  self.queue_adapter = OutboxAdapter.new
  queue_as :ship
  def perform(item) = warn("shipped #{item}")
end
ActiveRecord::Base.transaction { ShipJob.perform_later("nothing") && raise(ActiveRecord::Rollback) }
ActiveRecord::Base.transaction do
  ShipJob.set(wait: 1.hour).perform_later("later")
  ShipJob.set(priority: 3).perform_later("ann's \\ lamp?")
  raise "the rows are not in the transaction" if ActiveRecord::Base.connection.select_value("SELECT count(*) FROM qserver_outbox") < 2
end
`
	if err := os.WriteFile(application, []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := withLazyLoading(railsCommand(t, harness.Stable, patientURL(s.Addr), "bundle", "exec", "qserver-worker", application, "ship"))
	cmd.Env = append(cmd.Env, "DATABASE_URL=sqlite3:"+file+"?timeout=60000")
	worker := harness.SpawnGroup(t, cmd)
	awaitPrinted(t, worker, `shipped ann's \ lamp?`)
	if strings.Count(worker.Output(), "shipped") != 1 || s.State(t, "ship").Delayed != 1 {
		t.Errorf("want one job run and one delayed, got %+v and:\n%s", s.State(t, "ship"), worker.Output())
	}
}

// TestOutboxKills kills the relays, the leader and the database while rows move, and lastly fails over to a standby
// that lacks the relays' deletions. The queue's own window is useless.
func TestOutboxKills(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()
	ca := harness.NewAuthority(t, t.TempDir(), "ca")
	postgres, db := startOutboxPostgres(t, ca)
	standby, promoted := reserveStandby(t)
	prod := harness.StartProduction(t)
	prod.Leader().MustRun(t, "set", "ship", "dedup_window=1ms")
	both := outboxDatabase{address: promoted.address + "," + db.address}
	database, server := both.url("postgres", "relay", "sslmode=verify-full&sslrootcert="+ca.File), "QSERVER_URL="+prod.URL("app")
	relays := []*harness.Process{startRelay(t, database, server), startRelay(t, database, server)}

	const rounds, rows = 10, 4000
	random := testmode.Rand(t)
	for round := range rounds {
		leader, failsOver := prod.Leader(), round == rounds-1
		insert := fmt.Sprintf(`INSERT INTO qserver_outbox (queue, body, options)
			SELECT 'ship', n, '{"group": "ann"}' FROM generate_series(%d, %d) n;`, round*rows, (round+1)*rows-1)

		for _, relay := range relays {
			relay.Suspend()
		}
		db.do("BEGIN;" + insert + "ROLLBACK;" + insert)
		if failsOver {
			copyToStandby(t, postgres, standby)
		}
		for _, relay := range relays {
			relay.Resume()
		}
		harness.Eventually(t, "the round's first jobs", func() bool { return leader.State(t, "ship").Ready > round*rows })
		time.Sleep(time.Duration(random.Int64N(int64(20 * time.Millisecond))))

		switch {
		case failsOver:
			postgres.Stop(syscall.SIGQUIT)
			standby.Start()
			db = promoted
			t.Logf("the standby has %s rows", db.do("SELECT count(*) FROM qserver_outbox"))
			db.do("SELECT pg_promote()")
		case round%3 == 0:
			for i, relay := range relays {
				relay.Kill()
				relays[i] = startRelay(t, database, server)
				awaitPrinted(t, relays[i], "relay starting")
			}
		case round%3 == 1:
			leader.Kill()
			leader.Start()
		default:
			postgres.Stop(syscall.SIGQUIT)
			postgres.Start()
		}
		t.Logf("round %d: %s rows are left after the kill", round, db.do("SELECT count(*) FROM qserver_outbox"))
	}

	db.awaitEmpty(t)
	leader := prod.Leader()
	jobs, conn := leader.State(t, "ship").Items, leader.Connect(t)
	if jobs != rounds*rows {
		t.Fatalf("got %d jobs, want %d", jobs, rounds*rows)
	}
	for n := range jobs {
		conn.WantTaken("ship", strconv.Itoa(n))
		conn.Do("delete ship\r\n", "DELETED")
	}
	t.Logf("each of %d rows became one job, in order", jobs)
}
