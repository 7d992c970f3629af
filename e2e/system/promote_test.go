//go:build e2e

package system

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/e2e/support/harness"
	"qserver/replication"
	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/offline"
)

// masterAndSlave starts a server and its slave, whose HTTP ports it returns. The slave follows and has nothing to catch up with.
func masterAndSlave(t testing.TB, more ...string) (master, slave *harness.Process, masterAdmin, slaveAdmin string) {
	t.Helper()
	masterAdmin, slaveAdmin = harness.FreeAddress(t), harness.FreeAddress(t)
	master = harness.StartNode(t, append([]string{"-sid", "1", "-admin", masterAdmin, "-drain", "0s"}, more...)...)
	slave = harness.StartNode(t, append([]string{"-sid", "2", "-admin", slaveAdmin, "-drain", "0s", "-mhost", "127.0.0.1", "-mport", harness.PortOf(masterAdmin)}, more...)...)
	follows(t, slaveAdmin, masterAdmin)
	return master, slave, masterAdmin, slaveAdmin
}

// follows waits until the server at slave follows the one at master and stands where it does.
func follows(t testing.TB, slave, master string) (lsn uint64) {
	t.Helper()
	return awaitFollowing(t, askReplication, slave, master)
}

// awaitFollowing is follows for servers whose state is read with ask.
func awaitFollowing(t testing.TB, ask func(admin string) (replicationAnswer, error), slave, master string) (lsn uint64) {
	t.Helper()
	harness.Await(t, "the slave follows", func() error {
		m, err := ask(master)
		if err != nil {
			t.Fatal(err)
		}
		s, err := ask(slave)
		if err != nil {
			return err
		}
		if s.Master == nil || s.Master.State != "following" {
			return fmt.Errorf("its link to the master is %+v, want the state following", s.Master)
		}
		if s.LSN != m.LSN || s.Chain != m.Chain {
			return fmt.Errorf("it is at LSN %d with chain %v, want the master's %d and %v", s.LSN, s.Chain, m.LSN, m.Chain)
		}
		lsn = s.LSN
		return nil
	})
	return lsn
}

// enqueueRange enqueues the numbers from first up to last in a queue; each must be stored.
func enqueueRange(t testing.TB, address, queue string, first, last int) {
	t.Helper()
	c, err := harness.Dial(address)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for i := first; i <= last; i++ {
		body := fmt.Sprint(i)
		fmt.Fprintf(c, "set %s 0 0 %d\r\n%s\r\n", queue, len(body), body)
		if got, err := c.Line(); got != "STORED" {
			t.Fatalf("set of %d: %q %v", i, got, err)
		}
	}
}

// take reserves n messages over c and acks them, if ack says so. It returns their bodies.
func take(t testing.TB, c *harness.Conn, queue string, n int, ack bool) (bodies []string) {
	t.Helper()
	for range n {
		fmt.Fprintf(c, "get %s\r\n", queue)
		body, _, ok, err := c.Value()
		if err != nil || !ok {
			t.Fatalf("get: %v, after %d messages", err, len(bodies))
		}
		bodies = append(bodies, body)
		if !ack {
			continue
		}
		fmt.Fprintf(c, "delete %s\r\n", queue)
		if got, err := c.Line(); got != "DELETED" {
			t.Fatalf("delete: %q %v", got, err)
		}
	}
	return bodies
}

// drainQueue takes all there is.
func drainQueue(t testing.TB, address, queue string) (bodies []string) {
	t.Helper()
	c, err := harness.Dial(address)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for {
		fmt.Fprintf(c, "get %s\r\n", queue)
		body, _, ok, err := c.Value()
		if err != nil {
			t.Fatal(err)
		}
		if !ok {
			return bodies
		}
		bodies = append(bodies, body)
		fmt.Fprintf(c, "delete %s\r\n", queue)
		if got, err := c.Line(); got != "DELETED" {
			t.Fatalf("delete: %q %v", got, err)
		}
	}
}

func wantRange(t testing.TB, got []string, first, last int) {
	t.Helper()
	for i, body := range got {
		if body != fmt.Sprint(first+i) {
			t.Fatalf("message %d is %s, want %d", i, body, first+i)
		}
	}
	if len(got) != last-first+1 {
		t.Fatalf("%d messages, want %d", len(got), last-first+1)
	}
}

// TestPromote: of 1000 messages 300 are acked and 100 held when the master is killed. The slave leads, has the
// 700, those that were held too, in their order, and leads after a restart with its old command line.
func TestPromote(t *testing.T) {
	t.Parallel()
	testPromote(t)
}

func BenchmarkTargetPromote(b *testing.B) { repeat(b, testPromote) }

func testPromote(t testing.TB) {
	master, slave, masterAdmin, slaveAdmin := masterAndSlave(t)
	enqueueRange(t, master.Addr, "jobs", 1, 1000)
	c, err := harness.Dial(master.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	take(t, c, "jobs", 300, true)
	holder := harness.MustDial(t, master.Addr) // on c, each get would retry the previous job
	take(t, holder, "jobs", 100, false)
	follows(t, slaveAdmin, masterAdmin)
	master.Kill()

	if _, err := harness.Run(t, "promote", "-admin", slaveAdmin); cli.ExitCode(err) != cli.ExitNotDone {
		t.Fatalf("promote after a crash: %v, want a refusal", err)
	}
	begin := time.Now()
	out := harness.MustRun(t, "promote", "-force", "-admin", slaveAdmin)
	enqueueRange(t, slave.Addr, "jobs", 1001, 1001)
	target(t, "from the command to the first stored message", time.Since(begin), time.Second)
	if !strings.Contains(out, "; it was a slave of 127.0.0.1:"+harness.PortOf(masterAdmin)) {
		t.Errorf("promote printed %q", out)
	}
	slave.Kill()
	slave.Start()
	wantRange(t, drainQueue(t, slave.Addr, "jobs"), 301, 1001)
}

// TestPromoteNamesTheServer: the answer says which server it is from, and one that is no slave refuses and stays as it is.
func TestPromoteNamesTheServer(t *testing.T) {
	t.Parallel()
	master, slave, masterAdmin, slaveAdmin := masterAndSlave(t)
	enqueueRange(t, master.Addr, "jobs", 1, 1)
	follows(t, slaveAdmin, masterAdmin)
	_, err := harness.Run(t, "promote", "-force", "-admin", masterAdmin)
	want := fmt.Sprintf("%s: not promoted: this server is already a master, in epoch 1 (a master, data directory %s)", masterAdmin, master.Dir)
	if fmt.Sprint(err) != want || cli.ExitCode(err) != cli.ExitNotDone {
		t.Errorf("promote of a master: %v (exit code %d), want %s", err, cli.ExitCode(err), want)
	}
	if after, err := askReplication(masterAdmin); err != nil || after.Epoch != 1 || after.Master != nil {
		t.Errorf("the master stands at %+v, %v, want that it still leads in epoch 1", after, err)
	}
	if out := harness.MustRun(t, "promote", "-force", "-admin", slaveAdmin); !strings.HasPrefix(out, fmt.Sprintf("%s (data directory %s) is the master from record ", slaveAdmin, slave.Dir)) {
		t.Errorf("promote printed %q", out)
	}
}

// TestOtherUsersOfTheMachine: without the token another local user can't promote, hand over, copy, or have the log read, whether the
// server has a -repl-secret-file or an -auth-file or neither. Counts stay open where there are no users. A user who may manage all queues
// may change the role, but copies need the secret or the token.
func TestOtherUsersOfTheMachine(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	secret, users := filepath.Join(dir, "secret"), filepath.Join(dir, "users")
	if err := os.WriteFile(secret, []byte("0123456789abcdef\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	harness.WriteAccounts(t, users, "ann", "password")
	type answers struct{ promote, follow, status int }
	for name, tt := range map[string]struct {
		args         []string
		nobody, user answers
	}{
		"neither":  {nil, answers{401, 401, 200}, answers{401, 401, 200}},
		"a secret": {[]string{"-repl-secret-file", secret}, answers{401, 401, 200}, answers{401, 401, 200}},
		"users":    {[]string{"-auth-file", users}, answers{401, 401, 401}, answers{409, 502, 200}},
	} {
		t.Run(name, func(t *testing.T) {
			admin := harness.FreeAddress(t)
			n := harness.StartNode(t, append([]string{"-sid", "1", "-admin", admin, "-drain", "0s"}, tt.args...)...)
			for login, want := range map[string]answers{"": tt.nobody, "password": tt.user} {
				for _, ask := range []struct {
					method, uri string
					want        int
				}{
					{http.MethodPost, replication.PromotePath, want.promote},
					{http.MethodPost, replication.FollowPath + "?master=127.0.0.1:1", want.follow},
					{http.MethodPost, replication.Path, 401},
					{http.MethodGet, replication.SumsPath + "?lsn=1", 401},
					{http.MethodGet, "/api/v1/status", want.status},
				} {
					r, err := http.NewRequest(ask.method, "http://"+admin+ask.uri, nil)
					if err != nil {
						t.Fatal(err)
					}
					if login != "" {
						r.SetBasicAuth("ann", login)
					}
					res, err := http.DefaultClient.Do(r)
					if err != nil {
						t.Fatal(err)
					}
					res.Body.Close()
					if res.StatusCode != ask.want {
						t.Errorf("with login %q %s is answered %s, want %d", login, ask.uri, res.Status, ask.want)
					}
				}
			}
			info, err := os.Stat(filepath.Join(n.Dir, datadir.TokenName))
			if err != nil || info.Mode().Perm() != 0o600 {
				t.Errorf("the token: %v, %v, want mode 0600", info, err)
			}
		})
	}
}

// TestBlogMasterAndSlave starts Kyoto Tycoon's command lines for a master and its slave, as one user without any password.
func TestBlogMasterAndSlave(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	start := func(name, sid string, more ...string) (admin, memcached string) {
		admin, memcached = harness.FreeAddress(t), harness.FreeAddress(t)
		args := append([]string{"-host", "127.0.0.1", "-port", harness.PortOf(admin), "-th", "4", "-log", filepath.Join(dir, name+".log"), "-ls",
			"-ulog", filepath.Join(dir, "ulog_"+name), "-ulim", "256M", "-sid", sid,
			"-plsv", "/usr/local/kyototycoon/libexec/ktplugservmemc.so", "-plex", "port=" + harness.PortOf(memcached) + "#opts=fq",
			filepath.Join(dir, name+".kct#ktopts=p")}, more...)
		server := harness.Spawn(t, exec.Command(harness.Binary(t), args...))
		t.Cleanup(server.Stop)
		harness.WaitListening(t, memcached)
		return admin, memcached
	}
	master, queue := start("queue_master", "1")
	enqueueRange(t, queue, "jobs", 1, 100)
	slave, _ := start("queue_slave", "2", "-mhost", "127.0.0.1", "-mport", harness.PortOf(master), "-rts", filepath.Join(dir, "rts.log"), "-riv", "0.04")
	follows(t, slave, master)
}

// TestPromoteRefused: above the limit, and where nothing is known of the master, it needs -force; the method must be POST.
func TestPromoteRefused(t *testing.T) {
	t.Parallel()
	master, slave, masterAdmin, slaveAdmin := masterAndSlave(t)
	got := replication.RoleAnswer{}
	err := remote.Ask(t.Context(), replication.Client{Address: slaveAdmin}, http.MethodGet, replication.PromotePath, nil, &got)
	if refused, ok := errors.AsType[*remote.RefusedError](err); !ok || refused.Status != http.StatusMethodNotAllowed {
		t.Errorf("GET is answered %v", err)
	}
	enqueueRange(t, master.Addr, "jobs", 1, 10)
	follows(t, slaveAdmin, masterAdmin)
	master.Kill()
	slave.Kill()
	slave.Start() // it has not reached its master since
	if _, err := harness.Run(t, "promote", "-admin", slaveAdmin); err == nil || !strings.Contains(err.Error(), "its lag is unknown") || cli.ExitCode(err) != cli.ExitNotDone {
		t.Errorf("promote: %v, want that it is not known what is missing", err)
	}
	if c, err := harness.Dial(slave.Addr); err == nil {
		fmt.Fprint(c, "set jobs 0 0 1\r\nx\r\n")
		if got, _ := c.Line(); !strings.HasPrefix(got, "SERVER_ERROR read-only") {
			t.Errorf("set after the refusal: %q", got)
		}
		c.Close()
	}
	harness.MustRun(t, "promote", "-admin", slaveAdmin, "-force")
	wantRange(t, drainQueue(t, slave.Addr, "jobs"), 1, 10)
}

// TestSwitchOver hands over while a client enqueues: everything that was STORED is on the new master once, in its order, and the
// old one follows, after a restart too, and can take over again.
func TestSwitchOver(t *testing.T) {
	t.Parallel()
	master, slave, masterAdmin, slaveAdmin := masterAndSlave(t)
	c, err := harness.Dial(master.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	stored, refused := make(chan int, 1), make(chan string, 1)
	begun := make(chan struct{})
	go func() {
		for i := 1; ; i++ {
			body := fmt.Sprint(i)
			fmt.Fprintf(c, "set jobs 0 0 %d\r\n%s\r\n", len(body), body)
			got, _ := c.Line()
			if got != "STORED" {
				stored <- i - 1
				refused <- got
				return
			}
			if i == 200 {
				close(begun)
			}
		}
	}()
	held, err := harness.Dial(master.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()
	<-begun
	take(t, held, "jobs", 50, false)
	waits, err := harness.Dial(master.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer waits.Close()
	fmt.Fprint(waits, "get empty/t=600000\r\n")
	out := harness.MustRun(t, "follow", "127.0.0.1:"+harness.PortOf(slaveAdmin), "-admin", masterAdmin)
	t.Log(out)
	n := <-stored
	if got := <-refused; got != "SERVER_ERROR read-only: this is a slave of 127.0.0.1:"+harness.PortOf(slaveAdmin) {
		t.Errorf("the first set that was not stored is answered %q", got)
	}
	if got, err := waits.Line(); got != "END" {
		t.Errorf("the get that waited is answered %q %v", got, err)
	}
	follows(t, masterAdmin, slaveAdmin)
	enqueueRange(t, slave.Addr, "jobs", n+1, n+100)
	follows(t, masterAdmin, slaveAdmin)
	fmt.Fprint(held, "delete jobs\r\n")
	if got, _ := held.Line(); !strings.HasPrefix(got, "SERVER_ERROR read-only") {
		t.Errorf("an ack of what was held is answered %q", got)
	}
	if out := harness.MustRun(t, "follow", "127.0.0.1:"+harness.PortOf(slaveAdmin), "-admin", masterAdmin); !strings.Contains(out, "follows") {
		t.Error(out)
	}

	master.Kill()
	slave.Kill()
	slave.Start()
	master.Start() // both with the command lines that made the other one the master
	follows(t, masterAdmin, slaveAdmin)
	harness.MustRun(t, "follow", "127.0.0.1:"+harness.PortOf(masterAdmin), "-admin", slaveAdmin)
	follows(t, slaveAdmin, masterAdmin)
	wantRange(t, drainQueue(t, master.Addr, "jobs"), 1, n+100)
}

// TestPausedSlaveNeedsForce checks that a clean stop proves nothing once the slave has stopped watching the master.
func TestPausedSlaveNeedsForce(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"before the stop", "after the stop"} {
		t.Run(when, func(t *testing.T) {
			t.Parallel()
			master, slave, _, slaveAdmin := masterAndSlave(t)
			awaitWatch := func() {
				if out, ok := slave.Line("connection refused"); !ok {
					t.Fatalf("the slave does not watch the master's port:\n%s", out)
				}
			}

			if when == "before the stop" {
				slave.Suspend()
				master.Stop()
			} else {
				master.Stop()
				awaitWatch()
				slave.Suspend()
			}
			master.Start()
			enqueueRange(t, master.Addr, "jobs", 1, 1)
			master.Kill()
			slave.Resume()
			awaitWatch()

			if out, err := harness.Run(t, "promote", "-admin", slaveAdmin); err == nil || !strings.Contains(err.Error(), "pass -force") {
				t.Errorf("promote without a confirmed job: %q, %v", out, err)
			}
		})
	}
}

// TestFollowRefused: whoever would not follow, or would lose something, goes on as before.
func TestFollowRefused(t *testing.T) {
	t.Parallel()
	master, slave, masterAdmin, slaveAdmin := masterAndSlave(t)
	other := harness.FreeAddress(t)
	harness.StartNode(t, "-sid", "3", "-admin", other)
	for _, tt := range []struct{ admin, to, want string }{
		{masterAdmin, masterAdmin, "is this server itself"},
		{masterAdmin, other, "has an unrelated history"},
		{masterAdmin, harness.FreeAddress(t), "cannot reach a server"},
		{slaveAdmin, other, "has an unrelated history"},
	} {
		if _, err := harness.Run(t, "follow", tt.to, "-admin", tt.admin); err == nil || !strings.Contains(err.Error(), tt.want) || cli.ExitCode(err) != cli.ExitNotDone {
			t.Errorf("follow %s: %v, want %q", tt.to, err, tt.want)
		}
	}
	slave.Suspend() // it answers, and does not ack
	done := make(chan error, 1)
	go func() {
		_, err := harness.Run(t, "follow", slaveAdmin, "-admin", masterAdmin, "-timeout", "200ms")
		done <- err
	}()
	if err := <-done; err == nil {
		t.Error("handed over to a slave that does not answer")
	}
	enqueueRange(t, master.Addr, "jobs", 1, 10)
	slave.Resume()
	follows(t, slaveAdmin, masterAdmin)
}

// TestPromoteWithNewCopy promotes a slave that has a new copy of its master's messages, but has not opened it yet. What it gets as the
// master must not be replaced by that copy at the next start.
func TestPromoteWithNewCopy(t *testing.T) {
	t.Parallel()
	master, slave, masterAdmin, slaveAdmin := masterAndSlave(t)
	enqueueRange(t, master.Addr, "jobs", 1, 10)
	follows(t, slaveAdmin, masterAdmin)
	slave.Stop()
	state, err := offline.ReadState(slave.Dir, masterAdmin, nil)
	if err != nil {
		t.Fatal(err)
	}
	copied, err := os.ReadFile(filepath.Join(slave.Dir, "tree"))
	if err != nil {
		t.Fatal(err)
	}
	dir := slave.Dir + ".copy"
	defer os.RemoveAll(dir)
	part := storage.IncomingPart(dir)
	if err := errors.Join(os.MkdirAll(filepath.Dir(part), 0o700), os.WriteFile(part, copied, 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := storage.PrepareSnapshot(dir, state.History, masterAdmin, nil); err != nil {
		t.Fatal(err)
	}
	slave.Start()
	follows(t, slaveAdmin, masterAdmin)
	if err := os.Rename(filepath.Join(dir, "incoming"), filepath.Join(slave.Dir, "incoming")); err != nil {
		t.Fatal(err)
	}
	master.Kill()
	harness.Eventually(t, "the slave is promoted", func() bool {
		_, err := harness.Run(t, "promote", "-force", "-admin", slaveAdmin)
		return err == nil
	})
	enqueueRange(t, slave.Addr, "jobs", 11, 20)
	slave.Kill()
	slave.Start()
	wantRange(t, drainQueue(t, slave.Addr, "jobs"), 1, 20)
}
