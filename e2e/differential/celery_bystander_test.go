//go:build e2e

package differential

import (
	"os/exec"
	"strings"
	"testing"
)

func TestBystandersOfCelery(t *testing.T) {
	const addTenant = "CREATE DATABASE tenant OWNER app;"

	// The worker only builds reports from a replica, and one task writes by mistake.
	replica := celeryAlarm("replica", "ALTER DATABASE app SET default_transaction_read_only = on")
	replica.foolsCheck = true
	replica.inCI = true
	replica.verify = func(o *outage) { // the task returns, and nothing else is left to succeed
		o.until("the worker's hint", func() bool {
			return strings.Contains(o.server.MustRun(o.T, "queue", "celery"), "is waiting for the database")
		})
	}

	bystanderTable(t,
		celeryAlarm("dropped tenant", addTenant),
		celeryAlarm("placeholder", addTenant+"DROP DATABASE app;"), // only the tenants' databases exist
		celeryAlarm("last connection", "ALTER ROLE app CONNECTION LIMIT 1"),
		celeryAlarm("read-only session", ""), // as a pooler can leak it from another client
		celeryAlarm("renewed login", "CREATE USER renewed IN ROLE app; ALTER ROLE app NOLOGIN;"),
		celeryAlarm("disabled login", "CREATE USER disabled NOLOGIN"),
		replica,
	)
}

// celeryAlarm returns testdata/celery/bystander.py, with name as its TEST_ALARM. The superuser runs setUp first.
func celeryAlarm(name, setUp string) falseAlarm {
	return falseAlarm{
		name:  name,
		store: postgresStore,
		queue: "celery",
		produce: func(o *outage) {
			if setUp != "" {
				o.postgres.Do("postgres", setUp)
			}
			o.produceForCelery(celeryPython(o, "TEST_ALARM="+name, "bystander.py"))
		},
		worker: func(o *outage) *exec.Cmd {
			return celeryPython(o, "TEST_ALARM="+name,
				"-m", "celery", "-A", "bystander", "worker", "-c", "1", "--without-mingle", "--without-gossip")
		},
	}
}
