package harness

import (
	"errors"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/testmode"
)

// Postgres is a private PostgreSQL server. It listens on a Unix socket, and trusts the user postgres.
type Postgres struct {
	Dir  string // of its socket and data
	Port string // if set while the server is stopped, it also listens on this port of 127.0.0.1

	t      testing.TB
	bin    string
	asUser *syscall.SysProcAttr // it refuses to run as root
	cmd    *exec.Cmd
}

// StartPostgres creates a database cluster with the programs in the directory bin, and serves it until the end of the test.
func StartPostgres(t testing.TB, bin string) *Postgres {
	t.Helper()

	dir, err := os.MkdirTemp("", "qserver-postgres") // t.TempDir is closed to other users
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })

	server := &Postgres{Dir: dir, t: t, bin: bin, asUser: &syscall.SysProcAttr{}}
	if os.Getuid() == 0 {
		account, err := user.Lookup("postgres")
		if err != nil {
			testmode.Missing(t, "PostgreSQL refuses to run as root, and there is no user postgres: "+
				"install it from the system's package, which makes one")
		}

		uid, uidErr := strconv.Atoi(account.Uid)
		gid, gidErr := strconv.Atoi(account.Gid)
		chownErr := os.Chown(dir, uid, gid)
		if err := errors.Join(uidErr, gidErr, chownErr); err != nil {
			t.Fatal(err)
		}
		server.asUser.Credential = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	}

	initdb := server.command("initdb",
		"-D", "data", "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync")
	if out, err := initdb.CombinedOutput(); err != nil {
		t.Fatalf("initdb: %v\n%s", err, out)
	}

	server.Start()
	t.Cleanup(func() { server.Stop(syscall.SIGINT) })
	return server
}

// command prepares one of PostgreSQL's programs to run in the server's directory, as the server's user.
func (p *Postgres) command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(p.bin, program), args...)
	cmd.Dir = p.Dir
	cmd.SysProcAttr = p.asUser
	if p.Port != "" {
		cmd.Env = append(os.Environ(), "PGPORT="+p.Port)
	}
	return cmd
}

// Start starts a stopped server, and waits until it accepts connections.
func (p *Postgres) Start() {
	p.t.Helper()

	p.cmd = p.command("postgres", "-D", "data", "-k", p.Dir, "-c", "listen_addresses=")
	if p.Port != "" {
		p.cmd.Args = append(p.cmd.Args, "-h", "127.0.0.1")
	}
	if err := p.cmd.Start(); err != nil {
		p.t.Fatal(err)
	}

	Eventually(p.t, "start of PostgreSQL", func() bool {
		probe := p.command("pg_isready", "-q", "-h", p.Dir)
		return probe.Run() == nil
	})
}

// Stop signals the server and waits until it exits. SIGQUIT is a crash: it writes nothing more, and the next start recovers.
func (p *Postgres) Stop(signal syscall.Signal) {
	p.cmd.Process.Signal(signal)
	p.cmd.Wait()
}

// PSQL returns a command that runs each statement in its own transaction, and prints the values that they return.
func (p *Postgres) PSQL(database, statements string) *exec.Cmd {
	cmd := p.command("psql",
		"-X",             // ignore .psqlrc
		"-q", "-A", "-t", // print only the values
		"-v", "ON_ERROR_STOP=1",
		"-h", p.Dir, "-U", "postgres", "-d", database)
	cmd.Stdin = strings.NewReader(statements)
	return cmd
}

// Do runs statements that must succeed, and returns their output.
func (p *Postgres) Do(database, statements string) string {
	p.t.Helper()

	out, err := p.PSQL(database, statements).CombinedOutput()
	if err != nil {
		p.t.Fatalf("%s: %v\n%s", statements, err, out)
	}
	return strings.TrimSpace(string(out))
}

// SignalAll signals the server and each of its processes, which have process groups of their own.
func (p *Postgres) SignalAll(signal syscall.Signal) {
	p.t.Helper()

	p.cmd.Process.Signal(signal)
	pid := strconv.Itoa(p.cmd.Process.Pid)
	children, err := os.ReadFile(filepath.Join("/proc", pid, "task", pid, "children"))
	if err != nil {
		p.t.Fatal(err)
	}

	for child := range strings.FieldsSeq(string(children)) {
		id, _ := strconv.Atoi(child)
		if process, err := os.FindProcess(id); err == nil {
			process.Signal(signal)
			process.Release()
		}
	}
}
