package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
	"qserver/storage"
	"qserver/storage/offline"
)

// Neither is a valid host name, so no name server is asked.
const hostPattern, absentHost = "q*:1", "no..such:1"

// nodeTargets returns the rows of the commands that take a node.
func nodeTargets() []targetRow {
	fails := func(target string, exit int, says string) targetCase {
		return targetCase{target: target, exit: exit, says: says}
	}

	// byFlag is for a command whose node is selected by flags. The saved servers jobs and 127.0.0.1 both list DOWN and
	// then MASTER.
	byFlag := func(command string, exitIfDown int, list targetCase, more ...targetCase) targetRow {
		twice := fails("-admin MASTER -admin DOWN", exitIfDown, "only the last -admin applies")
		if name := strings.Fields(command)[0]; name == "promote" || name == "follow" {
			twice = fails("-admin SLAVE -admin MASTER", cli.ExitUsage, "only once")
		}
		return targetRow{
			line: command + " TARGET", start: startMasterAndSlave,
			list:    list,
			pattern: fails("-admin q*", cli.ExitUsage, "expected host:port"),
			absent:  fails("-server typo", cli.ExitUsage, "no such server"),
			down:    fails("-admin DOWN", exitIfDown, "refused"),
			more:    append([]targetCase{twice}, more...),
		}
	}
	oneNode := func(command string, exitIfDown int, firstIsUp targetCase) targetRow {
		return byFlag(command, exitIfDown, fails("-server jobs", exitIfDown, "refused"), firstIsUp)
	}
	anyNode := func(command, prints string) targetRow {
		list := targetCase{target: "-admin http://DOWN/,MASTER,", says: "instead of", prints: prints}
		return byFlag(command, cli.ExitUnavailable, list)
	}
	byOperand := func(command string, start func(*testing.T) targetWorld, exit int, says string) targetRow {
		return targetRow{
			line: command + " TARGET", start: start,
			list:    fails("DOWN,DOWN", cli.ExitUsage, "expected host:port"),
			pattern: fails(hostPattern, exit, says),
			absent:  fails(absentHost, exit, says),
			down:    fails("DOWN", exit, says),
		}
	}

	return []targetRow{
		byFlag("status", cli.ExitUnavailable,
			targetCase{target: "-server jobs", says: "instead of", prints: "This is the status of"},
			targetCase{target: "-admin DOWN,MASTER", says: "instead of", prints: "This is the status of"},
			targetCase{target: "-admin http://MASTER/?a=1,2", prints: "ready"},
			fails("-server 127.0.0.1", cli.ExitUnavailable, "only the node that -server names")),
		oneNode("health", cli.ExitNotDone, fails("-admin SLAVE,MASTER", cli.ExitNotDone, "is not ready")),
		oneNode("promote -force", cli.ExitUnavailable,
			targetCase{target: "-admin SLAVE,MASTER", effect: "SLAVE: master"}),
		oneNode("follow SLAVE -timeout 1m", cli.ExitUnavailable,
			targetCase{target: "-admin MASTER,DOWN", effect: "MASTER: slave; SLAVE: master"}),

		anyNode("audit", "pause mail"),
		byFlag("backup HOME/backup.qbak", cli.ExitUnavailable,
			targetCase{target: "-server jobs", says: "instead of", effect: "backup: saved"}),
		anyNode("cluster", "not in a cluster"),
		byFlag("logins", cli.ExitUnavailable, targetCase{ // a master lacks the logins of its slave
			target: "-admin DOWN,MASTER", exit: cli.ExitNotDone, says: "instead of", prints: "no users",
		}),
		anyNode("mark deployed -json", "deployed"),
		anyNode("top -json", "mail"),
		anyNode("workers -json", "["),

		byOperand("follow -admin MASTER", startMasterAndSlave, cli.ExitNotDone, "cannot reach"),
		byOperand("rejoin HOME", startMasterAndSlave, cli.ExitUnavailable, "dial tcp"),
		byOperand("ulog FILE -put", startDivergedFile, cli.ExitUnavailable, "dial tcp"),
		byOperand("cluster add", startClusterOfOne, cli.ExitNotDone, "start the new server first"),
		byOperand("cluster remove", startClusterOfOne, cli.ExitNotDone, "is not a member"),
		byOperand("cluster lead", startClusterOfOne, cli.ExitNotDone, "member"),
		{
			line: "init -root root -node TARGET", start: startSetup,
			list:    fails("127.0.0.1,127.0.0.2", cli.ExitUsage, "127.0.0.1,127.0.0.2"),
			pattern: fails("q*", cli.ExitUsage, "q*"),
			absent:  fails("typo", cli.ExitUsage, "has no host typo"),
			down:    targetCase{target: "127.0.0.1", effect: "node: installed"}, // it needs no running node
		},
	}
}

// startMasterAndSlave returns a world whose state is the servers' roles and any backup. In its command lines, MASTER,
// SLAVE and DOWN are HTTP addresses, and HOME is a directory.
func startMasterAndSlave(t *testing.T) targetWorld {
	secret := writeTargetSecret(t)
	master := servertest.Start(t, "-sync", "never", "-repl-secret-file", secret, "-sid", "1").AdminAddr()
	slave := servertest.Start(t, "-sync", "never", "-repl-secret-file", secret, "-sid", "2", "-mhost", master)
	home := t.TempDir()
	names := strings.NewReplacer(
		"MASTER", master, "SLAVE", slave.AdminAddr(), "DOWN", harness.FreeAddress(t), "HOME", home)
	writeTargetFile(t, filepath.Join(home, userConfigDir, "qserver", "servers"),
		names.Replace("jobs http://DOWN,MASTER\n127.0.0.1 http://DOWN,http://MASTER # qserver init 01234567\n"))

	runLine := func(line string) targetResult {
		if strings.Contains(line, "-server") {
			return runAtHome(t, home, names.Replace(line), nil)
		}
		return runTarget(t, names.Replace(line), "QSERVER_REPL_SECRET_FILE="+secret)
	}
	runLine("pause mail -admin MASTER")
	harness.Eventually(t, "the slave has the queue", func() bool {
		status := runLine("status -admin SLAVE").stdout
		return strings.Contains(status, "following") && strings.Contains(status, "mail")
	})

	state := func() map[string]string {
		entries := make(map[string]string)
		for _, name := range []string{"MASTER", "SLAVE"} {
			var status struct{ Replication struct{ Role string } }
			decodeTarget(t, runLine("status -json -admin "+name), &status)
			entries[name] = status.Replication.Role
		}

		if _, err := os.Stat(filepath.Join(home, "backup.qbak")); err == nil {
			entries["backup"] = "saved"
		}
		return entries
	}
	return targetWorld{run: runLine, state: state}
}

// startClusterOfOne returns a world whose state is a cluster's leader and members.
func startClusterOfOne(t *testing.T) targetWorld {
	peer, down := harness.FreeAddress(t), harness.FreeAddress(t)
	node := servertest.Start(t, "-cluster", peer, "-cluster-listen", peer, "-cluster-secret-file", writeTargetSecret(t))
	runLine := func(line string) targetResult {
		return runTarget(t, strings.ReplaceAll(line, "DOWN", down), "QSERVER_ADMIN="+node.AdminAddr())
	}
	harness.Eventually(t, "the node leads", func() bool { return runLine("health").exit == 0 })

	state := func() map[string]string {
		var status struct {
			Leader  string
			Members []struct{ Address string }
		}
		decodeTarget(t, runLine("cluster -json"), &status)
		return map[string]string{"cluster": fmt.Sprint(status)}
	}
	return targetWorld{run: runLine, state: state}
}

// startDivergedFile returns a world in which FILE has a job, as saved by qserver rejoin. Its state is the progress
// that ulog -put has recorded.
func startDivergedFile(t *testing.T) targetWorld {
	dir := t.TempDir()
	store, err := storage.Open(dir, storage.Options{LogSegments: 4})
	if err != nil {
		t.Fatal(err)
	}

	session := store.NewSession()
	_, enqueueErr := session.Enqueue([]byte("mail"), storage.PutRequest{Body: []byte("job")})
	commitErr := session.Commit()
	session.Close()
	end, history, queues := store.Position(), store.History(), store.QueueNames()
	if err := errors.Join(enqueueErr, commitErr, store.Close()); err != nil {
		t.Fatal(err)
	}

	file := filepath.Join(dir, "diverged")
	if err := offline.ExportDiverged(dir, file, history, 0, end, queues); err != nil {
		t.Fatal(err)
	}

	names := strings.NewReplacer("FILE", file, "DOWN", harness.FreeAddress(t))
	state := func() map[string]string {
		progress, _ := os.ReadFile(file + ".put") // it may not exist
		return map[string]string{"progress": string(progress)}
	}
	return targetWorld{run: func(line string) targetResult { return runTarget(t, names.Replace(line)) }, state: state}
}

// startSetup returns a world whose commands read a bundle, and whose state says whether they have installed it.
func startSetup(t *testing.T) targetWorld {
	home := t.TempDir()
	result := runAtHome(t, home, "init 127.0.0.1 127.0.0.2 127.0.0.3", nil)
	bundle, err := os.ReadFile(filepath.Join(home, "qserver-setup", "bundle"))
	if err != nil {
		t.Fatalf("init: %v, after %+v", err, result)
	}

	state := func() map[string]string {
		if _, err := os.Stat(filepath.Join(home, "root", systemConfigFile)); err != nil {
			return nil
		}
		return map[string]string{"node": "installed"}
	}
	return targetWorld{run: func(line string) targetResult { return runAtHome(t, home, line, bundle) }, state: state}
}

// userConfigDir is fixed on macOS. On other systems, runAtHome selects it.
const userConfigDir = "Library/Application Support"

// runAtHome runs a command line in a new process, which has its own server list and standard input.
func runAtHome(t *testing.T, home, line string, stdin []byte) targetResult {
	var stdout, stderr strings.Builder
	cmd := exec.Command("qserver", strings.Fields(line)...)
	cmd.Dir = home
	cmd.Env = append(harness.Environ(), "HOME="+home, "XDG_CONFIG_HOME="+filepath.Join(home, userConfigDir))
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(stdin), &stdout, &stderr

	if err := cmd.Run(); cmd.ProcessState == nil {
		t.Fatal(err)
	}
	return targetResult{exit: cmd.ProcessState.ExitCode(), stdout: stdout.String(), stderr: stderr.String()}
}

func decodeTarget(t *testing.T, result targetResult, into any) {
	if err := json.Unmarshal([]byte(result.stdout), into); err != nil {
		t.Fatalf("got %+v, want JSON: %v", result, err)
	}
}

func writeTargetSecret(t *testing.T) (path string) {
	path = filepath.Join(t.TempDir(), "secret")
	writeTargetFile(t, path, strings.Repeat("secret", 8))
	return path
}

func writeTargetFile(t *testing.T, path, text string) {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestAuditLogTellsAddingFromRemoving(t *testing.T) {
	t.Parallel()
	world := startClusterOfOne(t)
	address := harness.FreeAddress(t)

	for _, action := range []string{"add", "remove"} {
		world.run("cluster " + action + " " + address)

		want := "change members " + action + " address=" + address
		if got := world.run("audit " + address); !strings.Contains(got.stdout, want) {
			t.Errorf("after cluster %s: got %+v, want %q", action, got, want)
		}

		var entry struct{ Do, Action, Text string }
		decodeTarget(t, world.run("audit -json -n 1"), &entry)
		if entry.Do != "change members" || entry.Action != action || entry.Text != "address="+url.QueryEscape(address) {
			t.Errorf("after cluster %s: got %+v, want the action in its own field only", action, entry)
		}
	}
}
