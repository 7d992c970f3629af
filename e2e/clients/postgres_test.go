//go:build e2e

package clients

import (
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

func startPostgres(t *testing.T) *harness.Postgres {
	t.Helper()
	control, _ := filepath.Glob("/usr/share/postgresql/*/extension/pgmemcache.control")
	if len(control) == 0 {
		testmode.NotInstalled(t, "PostgreSQL with pgmemcache (postgresql-15-pgmemcache on Debian)")
	}
	version := filepath.Base(filepath.Dir(filepath.Dir(control[0])))
	return harness.StartPostgres(t, "/usr/lib/postgresql/"+version+"/bin")
}

// TestPostgres sets up the trigger of docs/postgres.md and checks what the page promises: a commit enqueues, a rollback doesn't, and the
// page's question tells whether the row of a message was committed.
func TestPostgres(t *testing.T) {
	t.Parallel()
	p := startPostgres(t)
	s := harness.StartProgram(t, harness.Binary(t))
	var blocks []string
	for _, b := range harness.CodeBlocks(t, "../../docs/postgres.md") {
		if b.Language == "sql" {
			blocks = append(blocks, strings.ReplaceAll(b.Text, "11211", s.Port()))
		}
	}
	if len(blocks) != 2 {
		t.Fatalf("got %d blocks of SQL, want the trigger and the question", len(blocks))
	}
	p.Do("postgres", "create database shop")
	p.Do("shop", "create table orders (id bigserial primary key, item text)")
	p.Do("shop", blocks[0])
	next := func() string { // the question of a worker that has received the next message
		t.Helper()
		lines := strings.Split(s.Talk(t, "get orders/t=50000\r\ndelete orders\r\nquit\r\n"), "\r\n")
		if !slices.Contains(lines, "DELETED") {
			t.Fatalf("no message, but %q", lines)
		}
		return strings.ReplaceAll(blocks[1], "7", lines[1])
	}

	p.Do("shop", "begin; insert into orders (item) values ('rolled back'); rollback; insert into orders (item) values ('a'), ('b')")
	wantCounts(t, s, "orders", counts{ready: 2})
	for _, want := range []string{"a", "b"} {
		if item := p.Do("shop", next()); item != want {
			t.Errorf("got item %q, want %q", item, want)
		}
	}

	// Another trigger holds up the commit, and PostgreSQL crashes. The worker waits until then, and finds no row.
	p.Do("shop", `create function hold() returns trigger language plpgsql as $$ begin perform pg_sleep(600); return null; end $$;
		create constraint trigger z_hold after insert on orders deferrable initially deferred for each row execute function hold()`)
	insert := p.PSQL("shop", "insert into orders (item) values ('lost')")
	if err := insert.Start(); err != nil {
		t.Fatal(err)
	}
	question := next()
	worker := p.PSQL("shop", question)
	if err := worker.Start(); err != nil {
		t.Fatal(err)
	}
	harness.Eventually(t, "wait of the worker", func() bool {
		return p.Do("shop", "select count(*) from pg_locks where locktype = 'advisory' and not granted") == "1"
	})
	p.Stop(syscall.SIGQUIT)
	if insert.Wait() == nil || worker.Wait() == nil {
		t.Error("a statement succeeded in a server that crashed")
	}
	p.Start()
	if item := p.Do("shop", question); item != "" {
		t.Errorf("after the crash: got item %q, want none", item)
	}

	// Nothing is committed if the queue server refuses the message, or is down.
	p.Do("shop", "drop trigger z_hold on orders")
	useServer := func(address string) {
		p.Do("shop", "alter database shop set pgmemcache.default_servers = '"+address+"'")
	}
	for name, refusing := range startRefusingServers(t) {
		useServer(refusing.Addr)
		out, err := p.PSQL("shop", "insert into orders (item) values ('refused')").CombinedOutput()
		if err == nil || !strings.Contains(string(out), "is not enqueued") {
			t.Errorf("%s: got %v, %s, want an error", name, err, out)
		}
	}
	useServer(s.Addr)
	s.Stop()
	if out, err := p.PSQL("shop", "insert into orders (item) values ('refused')").CombinedOutput(); err == nil || !strings.Contains(string(out), "is not enqueued") {
		t.Errorf("without the queue server: got %v, %s, want an error", err, out)
	}
	if got := p.Do("shop", "select string_agg(item, ',' order by id) from orders"); got != "a,b" {
		t.Errorf("got orders %s, want a,b", got)
	}
}
