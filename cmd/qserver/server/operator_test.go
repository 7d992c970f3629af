package server_test

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/client"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
)

// wantOutput runs a subcommand against s and matches its output with a regular expression.
func wantOutput(t *testing.T, s *servertest.Server, line, want string) {
	t.Helper()
	all, args := client.Commands(), strings.Fields(line)
	c := all[slices.IndexFunc(all, func(c cli.Command) bool { return c.Name == args[0] })]
	var out strings.Builder
	err := c.Run(t.Context(), args[1:], []string{"QSERVER_ADMIN=" + s.AdminAddr()}, &out, &out)
	if err != nil || !regexp.MustCompile(want).MatchString(out.String()) {
		t.Errorf("qserver %s: %v, want %q in:\n%s", line, err, want, &out)
	}
}

func TestStatusOfStoppedSlave(t *testing.T) {
	t.Parallel()
	master := servertest.Start(t, "-sid", "1")
	slave := servertest.Start(t, slaveOf(master)...)
	awaitText(t, slave, "/api/v1/replication", `"following"`)
	awaitText(t, master, "/api/v1/replication", `"following"`)
	wantOutput(t, master, "status", `slave +2 at 127.0.0.1:\d+: following for .*, lag \d+ record`)
	wantOutput(t, slave, "status", `master +`+master.AdminAddr()+`: following for .*, lag \d+ record`)

	slave.Stop()
	awaitText(t, master, "/api/v1/replication", `"gone"`)
	must(t, connect(t, master).Set(job("not replicated")))
	wantOutput(t, master, "status", `slave +2: gone \(disconnected\) for .*, lag [1-9]\d* record`)
	wantOutput(t, master, "status -json", `"replication":{.*"state":"gone"`)
	wantOutput(t, master, "top", `(?s): 1 queue, .*\nthe server 2 is unreachable`)
}

func TestQueueExplainsUnsafeAcks(t *testing.T) {
	t.Parallel()
	s := servertest.Start(t, "-plain-acks", "refuse")
	c := connect(t, s)
	must(t, c.Set(job("a")))
	_, err := c.Get("jobs")
	must(t, err)
	if c.Delete("jobs") == nil {
		t.Fatal("a plain ack was accepted")
	}
	wantOutput(t, s, "queue jobs", `problem +client 127.0.0.1.* -plain-acks refuses.* id=RECEIPT`)
}

func TestOperatorCommandsAreAudited(t *testing.T) {
	t.Parallel()
	s := servertest.Start(t)
	wantOutput(t, s, "put jobs a -key user9", "")
	wantOutput(t, s, "cancel jobs user9", "1 message canceled")
	wantOutput(t, s, "audit jobs", `cancel .*key "user9", 1 canceled`)

	c, failure := connect(t, s), job("why")
	wantOutput(t, s, "set jobs max_deliveries=1", "")
	must(t, c.Set(job("b")))
	_, err := c.Get("jobs")
	must(t, err)
	failure.Key = "jobs/fail"
	must(t, c.Set(failure))
	_, err = c.Increment("jobs/kick", 5)
	must(t, err)
	wantOutput(t, s, "audit jobs", `redrive .*1 dead`)
}

func TestCancelRunningJobs(t *testing.T) {
	t.Parallel()
	s := servertest.Start(t)
	worker := connect(t, s)
	for _, args := range []string{"a -key user9", "b", "bystander"} {
		wantOutput(t, s, "put jobs "+args, "")
		_, err := worker.Get("jobs")
		must(t, err)
	}
	wantOutput(t, s, "put jobs waiting -delay 1h", "message 4 ")

	for _, args := range []string{"user9 -running", "-id 2", "-id 4"} {
		wantOutput(t, s, "cancel jobs "+args, "1 message canceled")
	}

	wantOutput(t, s, "queue jobs -json", `"items":1,`)
	wantOutput(t, s, "peek jobs -state reserved", "bystander")
	wantOutput(t, s, "audit jobs", `key "user9", 1 canceled \(waiting or running\)`)
	wantOutput(t, s, "audit jobs", `cancel .*running message 2`)
}

func TestExpiringCertificateIsReported(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cert, key := harness.NewAuthority(t, dir, "ca").Issue(t, dir, "server", 2) // valid for an hour
	s := servertest.Start(t, "-tls-cert", cert, "-tls-key", key)
	for _, command := range []string{"status", "top"} {
		wantOutput(t, s, command, `the certificate "CN=server" in -tls-cert .*server.pem expires at .*replace it`)
	}
	awaitText(t, s, "/metrics", `qserver_certificate_expiry_timestamp_seconds{flag="tls-cert"}`)
}
