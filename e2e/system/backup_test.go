//go:build e2e

package system

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/testdisk"
	"qserver/e2e/support/testmode"
)

func noError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// failsWith runs a command that must exit with this code and mention text.
func failsWith(t *testing.T, code int, text string, args ...string) {
	t.Helper()
	if _, err := harness.Run(t, args...); cli.ExitCode(err) != code || !strings.Contains(harness.ErrText(err), text) {
		t.Errorf("qserver %q: got exit code %d and %v, want %d and %q", args, cli.ExitCode(err), err, code, text)
	}
}

func printsText(t *testing.T, text string, args ...string) {
	t.Helper()
	if out := harness.MustRun(t, args...); !strings.Contains(out, text) {
		t.Errorf("qserver %q does not print %q:\n%s", args, text, out)
	}
}

func wantEntries(t *testing.T, dir string, want ...string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	var got []string
	for _, e := range entries {
		got = append(got, e.Name())
	}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("%s has %q, %v, want %q", dir, got, err, want)
	}
}

func backUp(t testing.TB, admin string, flags ...string) (file string) {
	t.Helper()
	file = filepath.Join(t.TempDir(), "backup")
	harness.MustRun(t, append([]string{"backup", file, "-admin", admin}, flags...)...)
	return file
}

// startRestored restores a backup and starts a server on it.
func startRestored(t *testing.T, file string, flags ...string) *harness.Process {
	t.Helper()
	s := harness.NewNode(t, filepath.Join(t.TempDir(), "new", "data"), harness.FreeAddress(t), flags...)
	harness.MustRun(t, "restore", file, s.Dir)
	s.Start()
	return s
}

// enqueueNoise enqueues messages of 1 MiB that do not compress.
func enqueueNoise(t *testing.T, s *harness.Process, n int) {
	c, body := harness.MustDial(t, s.Addr), make([]byte, 1<<20)
	for range n {
		rand.Read(body)
		c.Do(fmt.Sprintf("set noise 0 0 %d\r\n%s\r\n", len(body), body), "STORED")
	}
}

func TestRestoreIssuesFreshReceipts(t *testing.T) {
	t.Parallel()
	s := harness.StartNode(t, "-drain", "0s")
	c := harness.MustDial(t, s.Addr)
	c.Do("set q/dedup=once 0 0 1\r\n1\r\n", "STORED")
	enqueueRange(t, s.Addr, "q", 2, 3)
	c.WantTaken("q/lease=3600/n=mine", "1")
	before := c.Receipt
	s.Stop() // logs the lease
	s.Start()
	failsWith(t, cli.ExitCreate, "belongs to the data directory", "backup", filepath.Join(s.Dir, "tree"), "-admin", s.HTTP)
	file := backUp(t, s.HTTP)
	c = harness.MustDial(t, s.Addr)
	c.WantTaken("q/lease=3600", "2")
	after := c.Receipt
	if info, err := os.Stat(file); err != nil || info.Mode() != 0o600 {
		t.Errorf("got %v, %v, want mode 0600", info, err)
	}

	r := harness.MustDial(t, startRestored(t, file).Addr)
	r.Do("delete q/n=mine\r\n", "NOT_FOUND")
	r.Do("set q/dedup=once 0 0 5\r\nagain\r\n", "STORED")
	for _, body := range []string{"1", "2", "3"} {
		r.WantTaken("q/lease=3600", body)
	}
	for _, receipt := range []uint64{before, after} {
		r.Do(fmt.Sprintf("delete q/id=%d\r\n", receipt), "NOT_FOUND")
	}
	if n, err := r.Count("q"); n != 3 {
		t.Errorf("got %d messages, %v, want 3", n, err)
	}
}

func TestBackupOfSlave(t *testing.T) {
	t.Parallel()
	master, slave, masterAdmin, slaveAdmin := masterAndSlave(t)
	enqueueRange(t, master.Addr, "q", 1, 5)
	follows(t, slaveAdmin, masterAdmin)
	printsText(t, "from a slave that was 0 records", "check", backUp(t, slaveAdmin))
	master.Stop()
	var file string
	harness.Eventually(t, "the backup warns", func() bool {
		file = backUp(t, slaveAdmin)
		return strings.Contains(harness.MustRun(t, "check", file), "not connected to its master")
	})
	restored := startRestored(t, file, "-sid", "1", "-admin", masterAdmin)
	wantRange(t, drainQueue(t, restored.Addr, "q"), 1, 5)
	if out, ok := slave.Line("an unrelated history"); !ok {
		t.Errorf("the old slave does not refuse the restored server:\n%s", out)
	}

	// The slave already names this master, but does not follow it.
	const advice = "if you restored the master on purpose, move the slave's data aside"
	_, err := harness.Run(t, "follow", "127.0.0.1:"+harness.PortOf(masterAdmin), "-admin", slaveAdmin)
	if err == nil || !strings.Contains(err.Error(), advice) {
		t.Errorf("follow on the refused slave: %v, want %q", err, advice)
	}
}

func TestBackupOfCluster(t *testing.T) {
	t.Parallel()
	prod := harness.StartProduction(t)
	const jobs = "1\n2\n3\n"
	takeAll := func(when, want string) {
		t.Helper()
		s := prod.Follower()
		if got := s.State(t, "q").Items; got != strings.Count(want, "\n") {
			t.Fatalf("%s: the queue has %d messages, want %q", when, got, want)
		}
		if got, err := s.Run(t, "take", "q", "-n", "10"); got != want {
			t.Fatalf("%s: took %q, %v, want %q", when, got, err, want)
		}
	}

	full := filepath.Join(t.TempDir(), "full")
	follower := prod.Follower()
	follower.Connect(t).Do("set q/dedup=once 0 0 1\r\n1\r\n", "STORED")
	follower.PipeTo(t, "2\n3\n", "put", "q", "-lines")
	follower.MustRun(t, "backup", full)

	drained := filepath.Join(t.TempDir(), "drained")
	takeAll("after the backup", jobs)
	prod.Leader().MustRun(t, "backup", drained)

	last := prod.Nodes[2] // by default, the first one founds
	for file, want := range map[string]string{full: jobs, drained: ""} {
		for _, node := range prod.Nodes {
			node.Kill()
			noError(t, os.RemoveAll(node.Dir))
		}
		harness.MustRun(t, "restore", file, last.Dir)
		for _, node := range prod.Nodes {
			node.Start()
		}
		prod.Follower().Connect(t).Do("set q/dedup=once 0 0 5\r\nagain\r\n", "STORED")
		takeAll("after restoring "+file, want)
	}

	survivor := prod.Leader()
	survivor.PipeTo(t, jobs, "put", "q", "-lines")
	for _, node := range append(prod.Followers(), survivor) {
		node.Kill()
	}
	segments, _ := filepath.Glob(filepath.Join(survivor.Dir, "cluster/log/*.ulog"))
	for _, path := range segments {
		noError(t, os.WriteFile(path, bytes.Repeat([]byte("corrupt"), 1000), 0o600))
	}
	failsWith(t, cli.ExitData, "add -from-store", "cluster", "recover", survivor.Dir)
	printsText(t, "its store has 3 messages", "cluster", "recover", "-from-store", survivor.Dir)
	alone := harness.NewNode(t, survivor.Dir, harness.FreeAddress(t))
	alone.Start()
	wantRange(t, drainQueue(t, alone.Addr, "q"), 1, 3)
}

func TestBackupAccess(t *testing.T) {
	t.Parallel()
	users, tokens := filepath.Join(t.TempDir(), "users"), map[string]string{}
	for user, rights := range map[string]string{"operator": "manage=*", "reader": "see=*", "mailer": "all=mail*"} {
		tokens[user] = strings.TrimSpace(harness.MustRun(t, "passwd", "-token", "-rights", rights, users, user))
	}
	s := harness.StartNode(t, "-auth-file", users)
	proxy := httptest.NewServer(http.StripPrefix("/ops", httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: s.HTTP})))
	defer proxy.Close()
	as := func(user string) (string, error) {
		return harness.Command{Args: []string{"backup", "-", "-admin", proxy.URL + "/ops"}, Env: []string{"QSERVER_TOKEN=" + tokens[user]}}.Run(t)
	}
	for _, user := range []string{"reader", "mailer"} {
		if out, err := as(user); out != "" || !strings.Contains(harness.ErrText(err), "no right to manage all queues") {
			t.Errorf("%s got %d bytes and %v", user, len(out), err)
		}
	}
	backup, err := as("operator")
	noError(t, err)
	harness.PipeTo(t, backup, "check", "-")
	if out := harness.MustRun(t, "audit", "-admin", s.HTTP); !strings.Contains(out, "operator") || !strings.Contains(out, fmt.Sprint("backup ", len(backup))) {
		t.Errorf("the audit log lacks the backup:\n%s", out)
	}

	for _, user := range []string{"reader", "mailer"} {
		printsText(t, "user "+user+" has no right to manage", "audit", "-admin", s.HTTP)
	}
}

func TestBackupOfCorruptServer(t *testing.T) {
	t.Parallel()
	s := harness.NewNode(t, stoppedFolder(t), harness.FreeAddress(t))
	damageTree(t, s.Dir)
	s.Start()
	previous := filepath.Join(t.TempDir(), "backup")
	file := previous + ".salvaged"
	noError(t, os.WriteFile(previous, []byte("QSBACKUP complete"), 0o600))
	failsWith(t, cli.ExitData, "all other messages are in", "backup", previous, "-admin", s.HTTP)
	failsWith(t, cli.ExitData, "omits corrupt messages", "backup", "-", "-admin", s.HTTP)
	if got, err := os.ReadFile(previous); string(got) != "QSBACKUP complete" {
		t.Errorf("the previous backup was replaced: %v", err)
	}
	failsWith(t, cli.ExitData, "lacks messages that were corrupt", "check", file)
	failsWith(t, cli.ExitData, "lacks messages that were corrupt", "check", "-json", file)
	failsWith(t, cli.ExitData, "lacks messages that were corrupt", "check", "-newest", file)

	kept := keptDir{t, t.TempDir()}
	kept.write(nil, "1999-01-01-030000.qbak.salvaged")
	kept.backUp(s.HTTP, "1", cli.ExitData)
	kept.has("20*.qbak.salvaged")

	restored := startRestored(t, file)
	if n, got := restored.Stat("mail_items"), drainQueue(t, restored.Addr, "mail"); n != 2 || !slices.Equal(got, []string{"first", "third"}) {
		t.Errorf("got %d messages: %q", n, got)
	}
	wantEntries(t, filepath.Join(s.Dir, "outgoing"))
	restored.Stop()
	harness.MustRun(t, "check", restored.Dir)
	if left, _ := filepath.Glob(filepath.Join(restored.Dir, "tree.*")); len(left) > 0 {
		t.Errorf("the restore has left %q", left)
	}
}

func TestBackupWithStalledReader(t *testing.T) {
	t.Parallel()
	s := harness.StartNode(t, "-sync", "never", "-drain", "0s")
	enqueueNoise(t, s, 24) // more than the sockets buffer
	// Reading one backup can grow a connection's receive buffer until the whole of the next one fits.
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	begin := func() io.ReadCloser {
		response, err := client.Post("http://"+s.HTTP+"/api/v1/backup", "", nil)
		noError(t, err)
		t.Cleanup(func() { response.Body.Close() })
		return response.Body
	}
	stalled, vanished := begin(), begin()
	vanished.Close()
	enqueueRange(t, s.Addr, "later", 1, 3)
	printsText(t, "27 messages", "check", backUp(t, s.HTTP))
	wantEntries(t, filepath.Join(s.Dir, "outgoing"))
	backup, err := io.ReadAll(stalled)
	noError(t, err)
	if out := harness.PipeTo(t, string(backup), "check", "-"); !strings.Contains(out, "24 messages") {
		t.Errorf("the stalled backup has other messages:\n%s", out)
	}
	stalled = begin()
	s.Stop()
	if _, err := io.ReadAll(stalled); err == nil {
		t.Error("a backup that was cut off ends without an error")
	}
}

// smallBackup returns a backup of 2 MiB.
func smallBackup(t *testing.T) (s *harness.Process, file string, content []byte) {
	s = harness.StartNode(t)
	enqueueNoise(t, s, 2)
	file = backUp(t, s.HTTP)
	content, err := os.ReadFile(file)
	noError(t, err)
	return s, file, content
}

func TestFailedBackupKeepsOldFile(t *testing.T) {
	t.Parallel()
	_, file, content := smallBackup(t)
	for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT, 0} {
		sent, die := make(chan struct{}), make(chan struct{})
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method != http.MethodPost { // the check of the release
				w.WriteHeader(http.StatusMethodNotAllowed)
				return
			}
			w.Write(content[:1000])
			w.(http.Flusher).Flush()
			close(sent)
			<-die
			panic(http.ErrAbortHandler)
		}))
		p := harness.Spawn(t, exec.Command(harness.Binary(t), "backup", file, "-admin", server.URL))
		select {
		case <-sent:
		case <-p.Ended:
		}
		if sig != 0 && !signal.Ignored(sig) { // as in a background job
			p.Signal(sig)
			p.WantExit(cli.ExitNotDone)
			close(die)
		} else {
			close(die)
			p.WantExit(cli.ExitUnavailable)
		}
		server.Close()
		wantEntries(t, filepath.Dir(file), "backup")
		if got, err := os.ReadFile(file); !bytes.Equal(got, content) {
			t.Fatalf("the old backup has changed: %v", err)
		}
	}
}

func TestBackupOnFullDisks(t *testing.T) {
	t.Parallel()
	small, _ := testdisk.Small(t, 1<<20)
	s, file, _ := smallBackup(t)
	failsWith(t, cli.ExitIO, "no space left", "backup", filepath.Join(small, "backup"), "-admin", s.HTTP)
	failsWith(t, cli.ExitIO, "no space left", "restore", file, filepath.Join(small, "data"))
	wantEntries(t, small)

	spool, _ := testdisk.Small(t, 64<<10)
	outgoing := filepath.Join(s.Dir, "outgoing")
	noError(t, errors.Join(os.Remove(outgoing), os.Symlink(spool, outgoing)))
	failsWith(t, cli.ExitNotDone, "no space left", "backup", file, "-admin", s.HTTP)
	harness.MustRun(t, "check", file)
	printsText(t, "no space left", "audit", "-admin", s.HTTP)
	s.Stop()
}

func TestRestoreRefuses(t *testing.T) {
	t.Parallel()
	s, file, content := smallBackup(t)
	s.Stop()
	tree, err := os.ReadFile(filepath.Join(s.Dir, "tree"))
	noError(t, err)
	flipped := slices.Clone(content)
	flipped[len(content)/2] ^= 1
	other := stoppedFolder(t)
	damageTree(t, other)
	corruptTree, err := os.ReadFile(filepath.Join(other, "tree"))
	noError(t, err)
	for text, bad := range map[string][]byte{
		"truncated":              content[:len(content)-1],
		"checksum mismatch":      flipped,
		"followed by other data": slices.Concat(content, content),
		"not a qserver backup":   []byte("hello"),
		"without its update log": tree,
		"data damaged":           corruptTree,
		"the file has":           tree[:len(tree)/2],
	} {
		path, empty := filepath.Join(t.TempDir(), "bad"), t.TempDir()
		noError(t, os.WriteFile(path, bad, 0o600))
		failsWith(t, cli.ExitData, text, "restore", path, empty)
		failsWith(t, cli.ExitData, text, "restore", path, filepath.Join(empty, "a", "b"))
		wantEntries(t, empty)
	}
	failsWith(t, cli.ExitCreate, "not empty", "restore", file, s.Dir)
	failsWith(t, cli.ExitCreate, "not empty", "restore", file, filepath.Dir(file))
	wantEntries(t, filepath.Dir(file), "backup")
	printsText(t, "2 messages", "check", s.Dir)
}

func TestInterruptedRestore(t *testing.T) {
	t.Parallel()
	_, file, content := smallBackup(t)
	dir := t.TempDir()
	noError(t, os.Mkdir(filepath.Join(dir, "lost+found"), 0o700))
	begin := func() *harness.Process {
		r, w, err := os.Pipe()
		noError(t, err)
		defer r.Close()
		t.Cleanup(func() { w.Close() })
		cmd := exec.Command(harness.Binary(t), "restore", "-", dir)
		cmd.Stdin = r
		p := harness.Spawn(t, cmd)
		go w.Write(content[:len(content)/2])
		harness.Eventually(t, "the restore writes", func() bool {
			info, err := os.Stat(filepath.Join(dir, "tree.restoring"))
			return err == nil && info.Size() > 0
		})
		return p
	}
	p := begin()
	failsWith(t, cli.ExitInUse, "in use", "restore", file, dir)
	p.Signal(syscall.SIGTERM)
	p.WantExit(cli.ExitNotDone)
	wantEntries(t, dir, "lost+found")

	begin().Kill()
	s := harness.NewNode(t, dir, harness.FreeAddress(t))
	s.Launch()
	s.WantExit(cli.ExitData)
	node := newMembers(t).add(harness.FreeAddress(t), harness.FreeAddress(t), harness.FreeAddress(t), nil)
	failsWith(t, cli.ExitData, "has not finished", "-data", dir, "-listen", node.Addr, "-admin", node.admin,
		"-cluster", node.name, "-cluster-listen", node.name, "-cluster-secret-file", node.c.secret)
	harness.MustRun(t, "restore", file, dir)
	if s.Start(); s.Stat("noise_items") != 2 {
		t.Errorf("got %d messages, want 2", s.Stat("noise_items"))
	}
}

func TestRestoreAsRoot(t *testing.T) {
	testmode.NeedRoot(t, "create files for another user")
	t.Parallel()
	const owner = 65534
	file := backUp(t, harness.StartNode(t).HTTP)
	for _, within := range []string{".", "missing/data"} {
		home := t.TempDir() // whose parent only root can enter
		noError(t, errors.Join(os.Chmod(filepath.Dir(home), 0o700), os.Chown(home, owner, owner)))
		harness.MustRun(t, "restore", file, filepath.Join(home, within))
		for _, name := range []string{".", "lock", "tree"} {
			info, err := os.Stat(filepath.Join(home, within, name))
			noError(t, err)
			if uid := info.Sys().(*syscall.Stat_t).Uid; uid != owner {
				t.Errorf("%s/%s belongs to user %d, want %d", within, name, uid, owner)
			}
		}
	}
}

func TestBackupRefusesTerminal(t *testing.T) {
	t.Parallel()
	failsWith(t, cli.ExitUsage, "binary data to a terminal", "backup", "/dev/ptmx", "-admin", harness.FreeAddress(t))
}
