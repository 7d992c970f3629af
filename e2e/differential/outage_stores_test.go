//go:build e2e

package differential

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// storeKind is a store in which an application's old queue could have lived. It is also the control's TEST_BACKEND.
type storeKind backend

const (
	postgresStore storeKind = "database"
	redisStore    storeKind = "redis"
)

// fault is a way in which a store refuses work. begin returns the function that ends it.
type fault struct {
	name  string
	begin func(*outage) (end func())
}

var faults = map[storeKind][]fault{postgresStore: postgresFaults, redisStore: redisFaults}

var postgresFaults = []fault{
	{"stopped", func(o *outage) func() {
		o.postgres.Stop(syscall.SIGINT)
		return o.postgres.Start
	}},
	{"frozen", func(o *outage) func() {
		thaw := func() { o.postgres.SignalAll(syscall.SIGCONT) }
		o.Cleanup(thaw)
		o.postgres.SignalAll(syscall.SIGSTOP)
		return thaw
	}},
	{"read-only", func(o *outage) func() { // as hosted databases become when their disk is full
		set := func(value string) {
			o.postgres.Do("postgres", "ALTER SYSTEM SET default_transaction_read_only = "+value+"; SELECT pg_reload_conf();")
			o.until("the new setting", func() bool { return o.sql("SHOW transaction_read_only") == value })
		}
		set("on")
		return func() { set("off") }
	}},
	{"standby", func(o *outage) func() { // as after a failover
		o.postgres.Stop(syscall.SIGINT)
		if err := os.WriteFile(filepath.Join(o.postgres.Dir, "data", "standby.signal"), nil, 0o644); err != nil {
			o.Fatal(err)
		}
		o.postgres.Start()
		return func() { o.postgres.Do("postgres", "SELECT pg_promote()") }
	}},
	{"no free connection", func(o *outage) func() {
		o.postgres.Do("postgres", `ALTER ROLE app CONNECTION LIMIT 0;
			SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE usename = 'app';`)
		return func() { o.postgres.Do("postgres", "ALTER ROLE app CONNECTION LIMIT -1") }
	}},
}

var redisFaults = []fault{
	{"stopped", func(o *outage) func() {
		o.redis.stop()
		return o.redis.start
	}},
	{"frozen", func(o *outage) func() {
		o.redis.process.Suspend()
		return o.redis.process.Resume
	}},
	{"read-only", func(o *outage) func() { // as after a failover
		o.redisCLI("REPLICAOF", "127.0.0.1", harness.PortOf(harness.FreeAddress(o.T)))
		return func() { o.redisCLI("REPLICAOF", "NO", "ONE") }
	}},
	{"out of memory", redisSetting("maxmemory", "1", "0")},
	{"too few replicas", redisSetting("min-replicas-to-write", "1", "0")},
	{"busy with a script", func(o *outage) func() {
		o.redisCLI("CONFIG", "SET", "lua-time-limit", "1")
		script := harness.Spawn(o.T, o.redisCommand("EVAL", "while true do end", "0"))
		o.until("the script's start", func() bool { return strings.HasPrefix(o.redisCLI("PING"), "BUSY") })
		return func() {
			o.redisCLI("SCRIPT", "KILL")
			o.awaitExit(script)
		}
	}},
	{"changed password", func(o *outage) func() {
		o.redisCLI("CONFIG", "SET", "requirepass", "changed")
		o.redisCLI("-a", "changed", "CLIENT", "KILL", "TYPE", "normal")
		return func() { o.redisCLI("-a", "changed", "CONFIG", "SET", "requirepass", "") }
	}},
}

func redisSetting(name, faulty, normal string) func(*outage) func() {
	return func(o *outage) func() {
		o.redisCLI("CONFIG", "SET", name, faulty)
		return func() { o.redisCLI("CONFIG", "SET", name, normal) }
	}
}

// startPostgres starts a PostgreSQL with the database app, which belongs to the ordinary user app.
func (r *run) startPostgres() *harness.Postgres {
	r.Helper()
	programs, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if len(programs) == 0 {
		testmode.NotInstalled(r, "PostgreSQL")
	}

	postgres := harness.StartPostgres(r.T, filepath.Dir(programs[0]))
	postgres.Do("postgres", `ALTER SYSTEM SET fsync = off; SELECT pg_reload_conf();
		CREATE USER app; CREATE DATABASE app OWNER app;`)
	return postgres
}

// sql runs statements in the application's database as its user, and returns their output.
func (o *outage) sql(statements string) string {
	o.Helper()
	return o.postgres.Do("app", "SET ROLE app; "+statements)
}

func (o *outage) redisCommand(args ...string) *exec.Cmd {
	return exec.Command("redis-cli", append([]string{"-h", "127.0.0.1", "-p", o.redis.process.Port()}, args...)...)
}

// redisCLI runs a command in the application's Redis, and returns the reply, which may be an error.
func (o *outage) redisCLI(args ...string) string {
	o.Helper()
	out, err := o.redisCommand(args...).Output()
	if err != nil {
		o.Fatalf("redis-cli %q: %v", args, err)
	}
	return strings.TrimSpace(string(out))
}
