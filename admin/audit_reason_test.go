package admin_test

import (
	"testing"

	"qserver/admin"
)

func TestAuditLogHasTheReasonOfAPurge(t *testing.T) {
	s := &admin.Server{}
	s.Attach(openStore(t))
	talk(t, s, []request{
		{"POST", "/api/v1/queues/mail/pause", `{}`, 200, `.*`}, // creates the queue
		{"POST", "/api/v1/queues/mail/actions", `{"do":"purge","reason":"spam"}`, 202, `.*`},
		{"GET", "/api/v1/audit?limit=1", "", 200, `.*"0 ready, 0 delayed, 0 reserved: spam".*`},
	})
}

func TestAuditLogNamesARefusedRecurringJob(t *testing.T) {
	s := &admin.Server{}
	s.Attach(openStore(t))
	talk(t, s, []request{
		{"PUT", "/api/v1/cron/nightly", `{}`, 400, `.*`},
		{"GET", "/api/v1/audit?limit=1", "", 200, `.*"do":"cron set".*"text":"nightly.*`},
	})
}
