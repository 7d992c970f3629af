//go:build e2e

package clients

import (
	"errors"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"qserver/internal/harness"
	"qserver/internal/testmode"
)

// postgres is a PostgreSQL server of its own, in a temporary folder.
type postgres struct {
	t      *testing.T
	bin    string // the folder of its programs
	dir    string
	asUser *syscall.SysProcAttr // it refuses to run as root
	cmd    *exec.Cmd
}

func startPostgres(t *testing.T) *postgres {
	t.Helper()
	testmode.Integration(t, "PostgreSQL")
	control, _ := filepath.Glob("/usr/share/postgresql/*/extension/pgmemcache.control")
	if len(control) == 0 {
		t.Skip("PostgreSQL with pgmemcache (postgresql-15-pgmemcache on Debian) is not installed: scripts/install-test-tools installs it")
	}
	version := filepath.Base(filepath.Dir(filepath.Dir(control[0])))
	dir, err := os.MkdirTemp("", "qserver-postgres") // t.TempDir is closed to other users
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	p := &postgres{t: t, bin: "/usr/lib/postgresql/" + version + "/bin/", dir: dir, asUser: &syscall.SysProcAttr{}}
	if os.Getuid() == 0 {
		account, err := user.Lookup("postgres")
		if err != nil {
			t.Skip("PostgreSQL refuses to run as root, and there is no user postgres: install it from the system's package, which makes one")
		}
		uid, uidErr := strconv.Atoi(account.Uid)
		gid, gidErr := strconv.Atoi(account.Gid)
		if err := errors.Join(uidErr, gidErr, os.Chown(dir, uid, gid)); err != nil {
			t.Fatal(err)
		}
		p.asUser.Credential = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	}
	initdb := p.command("initdb", "-D", "data", "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync")
	if out, err := initdb.CombinedOutput(); err != nil {
		t.Fatalf("initdb: %v\n%s", err, out)
	}
	p.start()
	t.Cleanup(func() { p.stop(syscall.SIGINT) })
	return p
}

func (p *postgres) command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(p.bin+program, args...)
	cmd.Dir, cmd.SysProcAttr = p.dir, p.asUser
	return cmd
}

func (p *postgres) start() {
	p.t.Helper()
	p.cmd = p.command("postgres", "-D", "data", "-k", p.dir, "-c", "listen_addresses=")
	if err := p.cmd.Start(); err != nil {
		p.t.Fatal(err)
	}
	harness.Eventually(p.t, "start of PostgreSQL", func() bool { return p.command("pg_isready", "-q", "-h", p.dir).Run() == nil })
}

// stop ends the server and waits for its end; SIGQUIT is a crash: it writes nothing more, and the next start recovers.
func (p *postgres) stop(signal syscall.Signal) {
	p.cmd.Process.Signal(signal)
	p.cmd.Wait()
}

// psql makes a command that runs statements, each in a transaction of its own, and prints the values that they return.
func (p *postgres) psql(database, statements string) *exec.Cmd {
	cmd := p.command("psql", "-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-h", p.dir, "-U", "postgres", "-d", database)
	cmd.Stdin = strings.NewReader(statements)
	return cmd
}

func (p *postgres) do(database, statements string) string {
	p.t.Helper()
	out, err := p.psql(database, statements).CombinedOutput()
	if err != nil {
		p.t.Fatalf("%s: %v\n%s", statements, err, out)
	}
	return strings.TrimSpace(string(out))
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
	p.do("postgres", "create database shop")
	p.do("shop", "create table orders (id bigserial primary key, item text)")
	p.do("shop", blocks[0])
	next := func() string { // the question of a worker that has received the next message
		t.Helper()
		lines := strings.Split(s.Talk(t, "get orders/t=50000\r\ndelete orders\r\nquit\r\n"), "\r\n")
		if !slices.Contains(lines, "DELETED") {
			t.Fatalf("no message, but %q", lines)
		}
		return strings.ReplaceAll(blocks[1], "7", lines[1])
	}

	p.do("shop", "begin; insert into orders (item) values ('rolled back'); rollback; insert into orders (item) values ('a'), ('b')")
	wantCounts(t, s, "orders", counts{ready: 2})
	for _, want := range []string{"a", "b"} {
		if item := p.do("shop", next()); item != want {
			t.Errorf("got item %q, want %q", item, want)
		}
	}

	// Another trigger holds up the commit, and PostgreSQL crashes. The worker waits until then, and finds no row.
	p.do("shop", `create function hold() returns trigger language plpgsql as $$ begin perform pg_sleep(600); return null; end $$;
		create constraint trigger z_hold after insert on orders deferrable initially deferred for each row execute function hold()`)
	insert := p.psql("shop", "insert into orders (item) values ('lost')")
	if err := insert.Start(); err != nil {
		t.Fatal(err)
	}
	question := next()
	worker := p.psql("shop", question)
	if err := worker.Start(); err != nil {
		t.Fatal(err)
	}
	harness.Eventually(t, "wait of the worker", func() bool {
		return p.do("shop", "select count(*) from pg_locks where locktype = 'advisory' and not granted") == "1"
	})
	p.stop(syscall.SIGQUIT)
	if insert.Wait() == nil || worker.Wait() == nil {
		t.Error("a statement succeeded in a server that crashed")
	}
	p.start()
	if item := p.do("shop", question); item != "" {
		t.Errorf("after the crash: got item %q, want none", item)
	}

	// Without the queue server nothing is committed.
	p.do("shop", "drop trigger z_hold on orders")
	s.Cmd.Process.Signal(syscall.SIGTERM)
	<-s.Ended
	if out, err := p.psql("shop", "insert into orders (item) values ('refused')").CombinedOutput(); err == nil || !strings.Contains(string(out), "is not enqueued") {
		t.Errorf("without the queue server: got %v, %s, want an error", err, out)
	}
	if got := p.do("shop", "select string_agg(item, ',' order by id) from orders"); got != "a,b" {
		t.Errorf("got orders %s, want a,b", got)
	}
}
