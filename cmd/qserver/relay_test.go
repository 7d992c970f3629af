package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/database"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
)

func TestRelay(t *testing.T) {
	t.Parallel()
	server, file := servertest.Start(t, "-sync", "never"), filepath.Join(t.TempDir(), "shop.db")
	environ := []string{"DATABASE_URL=sqlite3:" + file, "QSERVER_ADMIN=" + server.AdminAddr()}
	want := func(line string, code int, text string) {
		t.Helper()
		var out strings.Builder
		err := run(t.Context(), strings.Fields(line), environ, &out, &out)
		printed := out.String() + harness.ErrText(err)
		if cli.ExitCode(err) != code || !strings.Contains(printed, text) || strings.Contains(printed, "s3cret") {
			t.Errorf("%s: got the status %d and %q, want %d and %q", line, cli.ExitCode(err), printed, code, text)
		}
	}

	want("relay", cli.ExitUsage, "memcached port") // the default server may not be that of QSERVER_ADMIN
	environ = append(environ, "QSERVER_URL="+server.Addr())
	want("relay postgres://ann:s3cret@/shop", cli.ExitUsage, "-database")
	want("relay --admin "+server.AdminAddr(), cli.ExitUsage, "memcached port")
	want("relay -database mysql://ann:s3cret/shop", cli.ExitUsage, "invalid database URL")
	want("relay", cli.ExitNotDone, "unable to open")

	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	want("relay", cli.ExitNotDone, "no such table: qserver_outbox")

	db, err := database.Open("sqlite3:" + file)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	do := func(statements string) {
		t.Helper()
		if _, err := db.Exec(statements); err != nil {
			t.Fatal(err)
		}
	}
	do(`CREATE TABLE qserver_outbox (id integer PRIMARY KEY, dedup DEFAULT (hex(randomblob(16))), queue, body, options,
			error DEFAULT '', created_at DEFAULT CURRENT_TIMESTAMP);
		INSERT INTO qserver_outbox (queue, body) VALUES ('ship', 'lamp'), ('ship', 'desk')`)

	want("set ship max_items=1", 0, "")
	want("relay -once", cli.ExitNotDone, "ship")
	want("take ship", 0, "lamp")
	want("relay -once", 0, "")
	want("take ship", 0, "desk")

	address := harness.FreeAddress(t)
	cmd := exec.Command(harness.Binary(t), "relay", "-metrics", address, "-database", "sqlite3:"+file+"?password=s3cret&a=b")
	cmd.Env = append(harness.Environ(), environ...)
	relay := harness.Spawn(t, cmd)
	harness.Await(t, "a ready relay", func() error { return health(t.Context(), []string{"-admin", address}, nil, new(strings.Builder), nil) })
	want("relay -metrics "+address, cli.ExitUnavailable, "in use")

	listed, err := exec.Command("ps", "-ww", "-o", "args=", "-p", strconv.Itoa(relay.Pid)).Output()
	if err != nil || !strings.Contains(string(listed), "?password=******&a=b") {
		t.Errorf("ps shows %q (%v), want a masked password", listed, err)
	}
	relay.Signal(syscall.SIGTERM)
	relay.WantExit(0)
}
