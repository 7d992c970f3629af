//go:build e2e

package differential

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

const railsDisableLogin = `CREATE FUNCTION disable_login() RETURNS void SECURITY DEFINER LANGUAGE sql
	AS 'ALTER ROLE app NOLOGIN'`

func TestBystandersOfRails(t *testing.T) {
	tenant := railsFalseAlarm("dropped tenant database", "DroppedTenantJob", 1, "")
	tenant.inCI = true

	bystanderTable(t, tenant,
		railsFalseAlarm("dropped tenant schema", "DroppedSchemaJob", 1, ""),
		railsFalseAlarm("removed pool", "RemovedPoolJob", 1, ""),
		railsFalseAlarm("computing threads", "ComputingJob", 4, ""),
		railsFalseAlarm("own failure beside a refused login", "DisabledLoginJob", 1, railsDisableLogin),
		railsFalseAlarm("renewed login", "RenewedLoginJob", 1, "CREATE ROLE renewed LOGIN IN ROLE app; "+railsDisableLogin),
		falseAlarm{
			name: "full cache", store: redisStore, queue: "default",
			produce: func(o *outage) { o.redisCLI("CONFIG", "SET", "maxmemory", "1") },
			worker:  railsBystanderWorker("BystanderJob", 1),
		},
		falseAlarm{
			name: "changed password", store: redisStore, queue: "default", foolsCheck: true,
			produce: func(o *outage) { o.redisCLI("CONFIG", "SET", "requirepass", "changed") },
			worker:  railsBystanderWorker("PasswordJob", 1),
			verify:  railsDeployPassword,
		},
	)
}

// railsFalseAlarm returns a row on PostgreSQL, in which the superuser first runs the statement setUp.
func railsFalseAlarm(name, job string, threads int, setUp string) falseAlarm {
	return falseAlarm{
		name: name, store: postgresStore, queue: "default",
		produce: func(o *outage) {
			o.sql(railsOutageTables)
			o.postgres.Do("app", setUp+";")
		},
		worker: railsBystanderWorker(job, threads),
	}
}

// railsDeployPassword restarts a worker that has an old password. The job that it gave back must then succeed.
func railsDeployPassword(o *outage) {
	o.until("the worker's hint", func() bool {
		return strings.Contains(o.server.MustRun(o.T, "queue", "default"), "is waiting for Redis")
	})

	o.appendTo(filepath.Join(o.dir, "password"), "changed")
	o.worker.Signal(syscall.SIGTERM)
	if status := o.awaitExit(o.worker); status != 0 {
		o.Errorf("the worker's exit status after SIGTERM is %d, want 0", status)
	}

	o.start(railsBystanderWorker("PasswordJob", 1)(o))
	o.await("recovered", 1)
}

// TestRailsWithSentinel plays a failover in an application that names its master in REDIS_URL, and has no Sidekiq.
func TestRailsWithSentinel(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()
	o := newOutage(t, qserver, redisStore)

	replica := o.startNeighbour()
	replicaCLI := (&outage{run: o.run, redis: replica}).redisCLI
	o.redisCLI("CONFIG", "SET", "repl-diskless-sync-delay", "0")
	replicaCLI("REPLICAOF", "127.0.0.1", o.redis.process.Port())
	o.redisCLI("SET", "jobs", "0")
	o.until("the replica's copy", func() bool { return replicaCLI("GET", "jobs") == "0" })

	port := harness.PortOf(harness.FreeAddress(t))
	config := filepath.Join(t.TempDir(), "sentinel.conf")
	o.appendTo(config, fmt.Sprintf("bind 127.0.0.1\nport %s\nsentinel monitor mymaster 127.0.0.1 %s 1\n"+
		"sentinel down-after-milliseconds mymaster 5000\n", port, o.redis.process.Port()))
	sentinel := harness.Spawn(t, exec.Command("redis-server", config, "--sentinel"))
	if out, ok := sentinel.Line("+slave"); !ok {
		t.Fatalf("the Sentinel did not find the replica:\n%s", out)
	}

	o.env = append(o.env, "TEST_REDIS=redis://mymaster/0", "TEST_SENTINEL="+port)
	o.start(railsBystanderWorker("SentinelJob", railsOutageThreads)(o))
	o.await("waiting", railsOutageThreads)
	o.redis.stop()
	o.open("down")

	o.until("an empty queue", func() bool {
		state := o.server.State(t, "default")
		return state.Ready+state.Reserved+state.Delayed == 0
	})
	if dead := o.server.State(t, "default").Dead; dead != 0 {
		t.Errorf("%d of %d jobs are dead letters, want none", dead, outageJobs)
	}
}

func railsBystanderWorker(job string, threads int) func(*outage) *exec.Cmd {
	return func(o *outage) *exec.Cmd {
		cmd := railsCommand(o.run, "", "gems/bin/qserver-worker",
			"--lease", "600", "--concurrency", strconv.Itoa(threads), "-q", "default", "bystander.rb")
		cmd.Env = append(cmd.Env, "TEST_JOB="+job)
		return cmd
	}
}
