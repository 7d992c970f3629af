//go:build e2e

package workers

import (
	"database/sql"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	qserver "qserver/clients/go"
	"qserver/cmd/qserver/database"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// movableAddress stands for a DNS name: a change of its target affects only new connections.
type movableAddress struct {
	net.Listener
	target           atomic.Value
	received, writes atomic.Int64 // bytes from the database, and requests to it
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(data []byte) (int, error) { return f(data) }

func listenMovable(t *testing.T, target string) *movableAddress {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	relayOK(t, err)
	t.Cleanup(func() { listener.Close() })
	m := &movableAddress{Listener: listener}
	m.target.Store(target)

	serve := func(client net.Conn) {
		defer client.Close()
		server, err := net.Dial("tcp", m.target.Load().(string))
		if err != nil {
			return
		}
		go func() {
			defer server.Close()
			io.Copy(writerFunc(func(data []byte) (int, error) { m.writes.Add(1); return server.Write(data) }), client)
		}()
		io.Copy(writerFunc(func(data []byte) (int, error) { m.received.Add(int64(len(data))); return client.Write(data) }), server)
	}
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			go serve(client)
		}
	}()
	return m
}

func openWithDriver(t *testing.T, driver, source string) *sql.DB {
	db, err := sql.Open(driver, source)
	relayOK(t, err)
	t.Cleanup(func() { db.Close() })
	return db
}

// wantIntact writes bodies with OutboxRow, and relays them.
func (c *relayCase) wantIntact(marks string, bodies ...string) {
	c.t.Helper()
	for _, body := range bodies {
		row, err := qserver.OutboxRow(qserver.Message{Queue: "ship", Body: []byte(body), Trace: `a\b`})
		relayOK(c.t, err)
		c.exec("INSERT INTO qserver_outbox (queue, body, options) VALUES "+marks, row...)
	}
	c.flush(len(bodies), "")
	if trace := c.wantJobs("ship", bodies...)[0].Trace; trace != `a\b` {
		c.t.Errorf("got the trace %q", trace)
	}
}

var textBodies = []string{`{"a":"\"\\ \u003c zoë 🎉"}`, `\x41`, "", strings.Repeat("aé€", 800_000)}

func TestRelayWithPostgres(t *testing.T) {
	t.Parallel()
	_, db := startOutboxPostgres(t, harness.NewAuthority(t, t.TempDir(), "ca"))
	db.do(`ALTER TABLE qserver_outbox OWNER TO relay; ALTER DATABASE shop SET default_transaction_isolation = serializable`)
	s := harness.StartProgram(t, harness.Binary(t))
	address := listenMovable(t, db.address)
	url := outboxDatabase{address: address.Addr().String()}.url("postgres", "relay", "sslmode=require")

	t.Run("bodies", func(t *testing.T) {
		for _, mode := range []string{"cache_statement", "exec", "simple_protocol"} {
			for kind, bodies := range map[string][]string{"text": textBodies, "bytea": append(textBodies, "\x00\xff")} {
				db.do("ALTER TABLE qserver_outbox ALTER body TYPE " + kind + " USING ''")
				newRelayCase(t, s, openWithDriver(t, "pgx", url+"&default_query_exec_mode="+mode)).wantIntact("($1, $2, $3)", bodies...)
			}
		}
	})

	t.Run("bytea_output", func(t *testing.T) {
		db.do("ALTER TABLE qserver_outbox ALTER body TYPE bytea USING ''")
		newRelayCase(t, s, openOutbox(t, url+"&options=-cbytea_output%3Descape")).wantIntact("($1, $2, $3)", `a\b`)
	})

	t.Run("other types", func(t *testing.T) {
		c := newRelayCase(t, s, openOutbox(t, url))
		c.exec(`ALTER TABLE qserver_outbox ALTER body TYPE jsonb USING '1', ALTER options TYPE jsonb USING '1',
				ALTER dedup TYPE uuid USING dedup::uuid;
			INSERT INTO qserver_outbox (queue, body, options) VALUES ('ship', '{"a": "\\"}', 'null'), ('ship', '7', '{"priority": 1}'),
				('ship', to_jsonb(repeat('x', 5000000)), NULL), ('ship', '1', '[]')`)
		c.flush(3, "expected a JSON object")
		c.wantJobs("ship", "7", `{"a": "\\"}`, `"`+strings.Repeat("x", 5_000_000)+`"`)
		c.exec(`TRUNCATE qserver_outbox; ALTER TABLE qserver_outbox ALTER body TYPE text, ALTER options TYPE text, ALTER dedup TYPE text;
			INSERT INTO qserver_outbox (dedup, queue, body) VALUES ('a"\,}', 'ship', 'odd'), ('NULL', 'ship', 'null')`)
		c.flush(2, "")
		c.wantJobs("ship", "odd", "null")
	})

	t.Run("many queues and huge options", func(t *testing.T) {
		c := newRelayCase(t, s, openOutbox(t, url))
		c.exec(`INSERT INTO qserver_outbox (queue, body) SELECT 'q' || n, '' FROM generate_series(1, 1000) n;
			INSERT INTO qserver_outbox (queue, body, options) VALUES ('ship', '', repeat(' ', 20000000))`)
		writes, received := address.writes.Load(), address.received.Load()
		c.flush(1000, "options: too large")
		if writes, received = address.writes.Load()-writes, address.received.Load()-received; writes > 200 || received > 1<<20 {
			t.Errorf("the relay sent %d requests, and read %d bytes", writes, received)
		}
		c.exec("TRUNCATE qserver_outbox")
	})

	// A serializable reader would complete the pattern for which PostgreSQL aborts the first transaction.
	t.Run("serializable", func(t *testing.T) {
		c := newRelayCase(t, s, openOutbox(t, url))
		db.do("CREATE TABLE stock AS SELECT 1 AS n; GRANT ALL ON stock TO relay")
		tx, err := c.DB.Begin()
		relayOK(t, err)
		defer tx.Rollback()
		_, err = tx.Exec("SELECT * FROM stock")
		relayOK(t, err)
		c.exec("UPDATE stock SET n = 2")
		c.flush(0, "")
		_, err = tx.Exec("INSERT INTO qserver_outbox (queue, body) VALUES ('ship', 'serial')")
		relayOK(t, err)
		relayOK(t, tx.Commit())
		c.flush(1, "")
		c.wantJobs("ship", "serial")
	})

	t.Run("hidden rows", func(t *testing.T) {
		c := newRelayCase(t, s, openOutbox(t, url))
		db.do(`INSERT INTO qserver_outbox (queue, body) VALUES ('ship', 'hidden');
			ALTER TABLE qserver_outbox ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
			CREATE POLICY others ON qserver_outbox TO reader USING (true)`)
		c.flush(0, "row-level security")
		db.do("CREATE POLICY own ON qserver_outbox TO relay USING (true)")
		c.flush(1, "")

		c.exec(`ALTER TABLE qserver_outbox ALTER error DROP NOT NULL;
			INSERT INTO qserver_outbox (queue, body, error) VALUES ('ship', 'null', NULL)`)
		c.flush(0, "")
		if c.Status().Oldest.IsZero() {
			t.Error("monitoring does not see a row whose error is NULL")
		}
	})

	// Like a pooler that ignores search_path, these connections keep the default path.
	t.Run("schema", func(t *testing.T) {
		const schema = `"Ann's \ $T $1?"`
		db.do(strings.ReplaceAll(`CREATE SCHEMA @ AUTHORIZATION relay; CREATE TABLE @.qserver_outbox (LIKE qserver_outbox INCLUDING ALL);
			GRANT ALL ON @.qserver_outbox TO relay; INSERT INTO @.qserver_outbox (queue, body) VALUES ('tenant', 'own');
			INSERT INTO qserver_outbox (queue, body) VALUES ('tenant', 'public')`, "@", schema))
		c := newRelayCase(t, s, openOutbox(t, url))
		c.DB.SetMaxOpenConns(1)
		c.SearchPath = database.SearchPath(url + "&schema=" + strings.Trim(schema, `"`))
		c.flush(1, "")
		c.wantJobs("tenant", "own")
		if got := c.value("DELETE FROM qserver_outbox WHERE queue = 'tenant' RETURNING body"); got != "public" {
			t.Errorf("after the relay, the connection's default table has the row %q", got)
		}
	})

	t.Run("lock", func(t *testing.T) {
		c := newRelayCase(t, s, openOutbox(t, url))
		c.connect(s.Addr + "?timeout=1")
		tx, err := c.DB.Begin()
		relayOK(t, err)
		defer tx.Rollback()
		_, err = tx.Exec("LOCK qserver_outbox")
		relayOK(t, err)
		c.run()
		c.awaitLogged("statement timeout")
	})
}

func TestRelayWithMySQL(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()
	db, _, socket := startOutboxMySQL(t, harness.NewAuthority(t, t.TempDir(), "ca"))
	s := harness.StartProgram(t, harness.Binary(t))
	address := listenMovable(t, db.address)
	root := newRelayCase(t, s, openWithDriver(t, "mysql", "root@unix("+socket+")/shop"))
	c := newRelayCase(t, s, openWithDriver(t, "mysql", fmt.Sprintf("relay:%s@tcp(%s)/shop?tls=skip-verify", outboxPassword, address.Addr())))

	// The sessions of the user relay would see this row.
	open, err := root.DB.Begin()
	relayOK(t, err)
	_, err = open.Exec("INSERT INTO qserver_outbox (queue, body) VALUES ('ship', 'uncommitted')")
	relayOK(t, err)
	root.insert("a", "committed", nil)
	c.flush(1, "")
	relayOK(t, open.Rollback())

	const rows, size = 40, 600_000
	for range rows {
		root.exec("INSERT INTO qserver_outbox (queue, body) VALUES ('large', repeat('x', ?))", size)
	}
	// MySQL reads a body to tell its size, so the rows that it visits count as well as the bytes that it sends.
	visits := func() (count int) {
		relayOK(t, root.DB.QueryRow("SHOW GLOBAL STATUS LIKE 'Handler_read_next'").Scan(new(string), &count))
		return count
	}
	before, received := visits(), address.received.Load()
	c.flush(rows, "")
	if visited, sent := visits()-before, address.received.Load()-received; visited > 2*rows || sent > rows*size*11/10 {
		t.Errorf("for %d rows of %d bytes, MySQL visited %d rows and sent %d bytes", rows, size, visited, sent)
	}

	root.wantIntact("(?, ?, ?)", textBodies...)

	t.Run("narrow character set", func(t *testing.T) {
		narrow := newRelayCase(t, s, openWithDriver(t, "mysql", "root@unix("+socket+")/shop?charset=utf8mb3"))
		root.insert("narrow", "🎉", `{"group": "🎉"}`)
		narrow.flush(1, "")
		if group := narrow.wantJobs("narrow", "🎉")[0].Group; group != "🎉" {
			t.Errorf("got the group %q", group)
		}
	})

	t.Run("narrow default", func(t *testing.T) {
		root.exec("SET GLOBAL init_connect = 'SET NAMES latin1'")
		root.insert("zoë", "🎉", nil)
		narrow := newRelayCase(t, s, openOutbox(t, db.url("mysql", "relay", "")))
		narrow.flush(1, "")
		narrow.wantJobs("zoë", "🎉")
	})

	root.exec("ALTER TABLE qserver_outbox MODIFY body longblob, MODIFY options json, MODIFY queue varchar(250) COLLATE utf8mb4_0900_ai_ci")
	root.wantIntact("(?, ?, ?)", append(textBodies, "\x00\xff")...)
	for _, queue := range []string{"b", "B", "b", "C", "B", "c"} {
		root.insert(queue, queue, nil)
	}
	c.flush(6, "")
	c.wantJobs("b", "b", "b")
	c.wantJobs("B", "B", "B")
}

// TestRelayFollowsAReplacedDatabase gives the idle relays no error that would make them reconnect.
func TestRelayFollowsAReplacedDatabase(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()
	ca := harness.NewAuthority(t, t.TempDir(), "ca")
	former, _, _ := startOutboxMySQL(t, ca)
	promoted, _, _ := startOutboxMySQL(t, ca)
	address := listenMovable(t, former.address)

	onSQLite, backup, release, nextRelease := sqliteRelayCase(t), sqliteRelayCase(t), sqliteRelayCase(t), sqliteRelayCase(t)
	nextRelease.insert("link", "deployed", nil)
	backup.insert("file", "restored", nil)
	for _, c := range []*relayCase{onSQLite, backup} {
		c.exec("PRAGMA journal_mode = delete")
	}
	s := onSQLite.server
	onMySQL := newRelayCase(t, s, openOutbox(t, outboxDatabase{address: address.Addr().String()}.url("mysql", "relay", "ssl-mode=REQUIRED")))
	link := onSQLite.file + ".link"
	relayOK(t, os.Symlink(release.file, link))
	onLink := newRelayCase(t, s, openOutbox(t, "sqlite3:"+link))
	for _, c := range []*relayCase{onSQLite, onLink, onMySQL} {
		c.run()
		harness.Eventually(t, "the first poll", func() bool { return !c.Status().LastPoll.IsZero() })
	}

	promoted.do("INSERT INTO qserver_outbox (queue, body) VALUES ('ship', 'promoted')")
	former.do("SET GLOBAL read_only = on")
	deadline := time.Now().Add(30 * time.Second)
	address.target.Store(promoted.address)
	relayOK(t, os.Rename(backup.file, onSQLite.file))
	relayOK(t, os.Remove(link))
	relayOK(t, os.Symlink(nextRelease.file, link))
	harness.Eventually(t, "all three rows", func() bool {
		return onMySQL.Status().Relayed+onSQLite.Status().Relayed+onLink.Status().Relayed == 3
	})
	if late := time.Since(deadline); late > 0 {
		t.Errorf("the relays followed their databases %v late", late)
	}

	promoted.do("SET GLOBAL read_only = on")
	onMySQL.awaitLogged("read-only")
}
