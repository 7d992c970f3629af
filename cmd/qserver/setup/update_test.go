package setup

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"qserver/access"
	"qserver/cmd/qserver/cli"
)

// testNode is the host q1 with its setup directory. Scripts stand in for qserver config and systemd.
type testNode struct {
	t *testing.T
	*machine
	setup directory
	bin   string // holds the scripts, and the files that control them
}

// fakeSystemctl records the users that each reload would load.
const fakeSystemctl = `#!/bin/sh
cd "$(dirname "$0")"
case $1 in
show)
	case $2 in
	*ReadWritePaths*) printf 'ReadWritePaths=/a /b\nReadOnlyPaths=\nRuntimeDirectory=qserver\n' ;;
	*) cat state ;;
	esac ;;
reload) cat ../etc/qserver/users >loaded; [ ! -e refuse-reload ] ;;
esac
`

// fakeSystemdRun records its arguments. If the file sandbox-error exists, the unit prints it and fails.
const fakeSystemdRun = `#!/bin/sh
cd "${0%/*}"
echo "$@" >sandbox
[ -e sandbox-error ] || exit 0
for arg; do
	case $arg in *StandardError=file:*) cat sandbox-error >"${arg#*file:}" ;; esac
done
exit 1
`

// fakeConfigCheck also fails unless it leads a process group, as it does in a session of its own.
const fakeConfigCheck = `#!/bin/sh
kill -s 0 -- -$$ && [ ! -e "$0-refuses" ]
`

// newTestNode returns a node on which nothing is installed yet.
func newTestNode(t *testing.T) *testNode {
	root := t.TempDir()
	n := &testNode{t: t, bin: filepath.Join(root, "bin")}
	n.machine = &machine{root: root, program: filepath.Join(n.bin, "qserver"), systemd: true}
	n.setup, _ = prepared(t, "q1", "q2", "q3")

	n.must(os.Mkdir(n.bin, 0o700))
	n.must(n.makeDirectories())
	n.must(os.WriteFile(n.program, []byte(fakeConfigCheck), 0o700))
	n.must(os.WriteFile(filepath.Join(n.bin, "systemctl"), []byte(fakeSystemctl), 0o700))
	n.must(os.WriteFile(filepath.Join(n.bin, "systemd-run"), []byte(fakeSystemdRun), 0o700))
	n.must(os.Mkdir(filepath.Join(root, "run"), 0o700))
	t.Setenv("PATH", n.bin+":"+os.Getenv("PATH"))
	return n
}

// runningNode returns a node that has been installed and started.
func runningNode(t *testing.T) *testNode {
	n := newTestNode(t)
	n.mustInstall(n.prepare())
	n.restart()
	return n
}

func (n *testNode) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

func (n *testNode) save(path, text string) { n.must(os.WriteFile(path, []byte(text), 0o600)) }

func (n *testNode) appendTo(path, text string) { n.save(path, read(n.t, path)+text) }

func (n *testNode) addUser(name string) {
	_, hash := access.NewToken()
	n.appendTo(n.setup.path(usersFile), name+":"+hash+":put=*\n")
}

// restart makes the service one that started a second ago, after the last change of its configuration.
func (n *testNode) restart() {
	var now unix.Timespec
	n.must(unix.ClockGettime(unix.CLOCK_MONOTONIC, &now))
	started := (time.Duration(now.Nano()) - time.Second).Microseconds()
	n.setState(fmt.Sprintf("ActiveState=active MainPID=7 ExecMainStartTimestampMonotonic=%d", started))

	earlier := time.Now().Add(-time.Hour)
	n.must(os.Chtimes(n.configPath(configFile), earlier, earlier))
}

func (n *testNode) setState(properties string) { n.save(filepath.Join(n.bin, "state"), properties) }

// prepare runs qserver init on the setup directory, and returns the bundle.
func (n *testNode) prepare(args ...string) *bundle {
	n.t.Helper()
	var printed bytes.Buffer
	n.must(run(n.t.Context(), append(args, "-dir", string(n.setup)), nil, reporter{&printed, &printed}))

	setupBundle, err := n.setup.savedBundle()
	n.must(err)
	return setupBundle
}

func (n *testNode) install(b *bundle) (string, error) {
	var printed bytes.Buffer
	err := install(n.t.Context(), b, "q1", n.machine, reporter{&printed, &printed})
	return printed.String(), err
}

func (n *testNode) mustInstall(b *bundle) string {
	n.t.Helper()
	output, err := n.install(b)
	n.must(err)
	return output
}

func (n *testNode) updateAs(node string, b *bundle) (string, error) {
	var printed bytes.Buffer
	err := update(n.t.Context(), b, node, n.machine, updateOptions{}, reporter{&printed, &printed})
	return printed.String(), err
}

// updateJSON runs an update with -json, and returns its standard output.
func (n *testNode) updateJSON(b *bundle, dryRun bool) (string, error) {
	var stdout bytes.Buffer
	options := updateOptions{dryRun: dryRun, asJSON: true}
	err := update(n.t.Context(), b, "q1", n.machine, options, reporter{&stdout, io.Discard})
	return stdout.String(), err
}

// mustUpdate updates the node from its setup directory, and checks that the output contains want.
func (n *testNode) mustUpdate(want string) {
	n.t.Helper()
	output, err := n.updateAs("q1", n.prepare())
	n.must(err)
	wantText(n.t, "the update", output, want)
}

// files returns the mode and content of everything in the configuration directory.
func (n *testNode) files() map[string]string {
	files := make(map[string]string)
	for _, name := range namesIn(n.t, n.configPath("")) {
		info, err := os.Lstat(n.configPath(name))
		n.must(err)
		files[name] = info.Mode().String() + read(n.t, n.configPath(name))
	}
	return files
}

func (n *testNode) value(key string) string {
	values, err := parseValues(configFile, read(n.t, n.configPath(configFile)))
	n.must(err)
	return values[key]
}

func wantText(t *testing.T, subject, got, want string) {
	t.Helper()
	if !strings.Contains(got, want) {
		t.Errorf("%s gives\n%s\nwant %q", subject, got, want)
	}
}

func TestUpdateReloadsUsersAndCA(t *testing.T) {
	n := runningNode(t)
	n.must(os.Chmod(n.configPath(usersFile), 0o660))
	n.must(os.Chmod(n.configPath(caKeyFile), 0o666)) // the new key must not inherit this
	n.addUser("ann")
	n.must(os.Remove(n.setup.path(caFile)))
	n.must(os.Remove(n.setup.path(caKeyFile)))

	n.mustUpdate("needs no restart")

	for name, mode := range map[string]string{usersFile: "-rw-rw----", caFile: "-rw-r--r--", caKeyFile: "-rw-------"} {
		if got, want := n.files()[name], mode+read(t, n.setup.path(name)); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}

	// A repetition reloads too, since the first run may have been killed before it did.
	loaded := filepath.Join(n.bin, "loaded")
	n.must(os.Remove(loaded))
	n.mustUpdate("run qserver init there first")
	wantText(t, "the reload", read(t, loaded), "ann:")
}

func TestUpdateRemembersRestart(t *testing.T) {
	n := runningNode(t)
	n.save(n.setup.path(settingsFile), "sync: always\n")
	n.mustUpdate("sync: always (was the default)")
	n.mustUpdate("needs a restart")

	n.prepare("q1", "q2", "q3", "q4")
	n.mustUpdate("needs a restart")

	n.restart()
	n.prepare("q1", "q2", "q3")
	n.mustUpdate("needs no restart")

	n.setState("ActiveState=activating MainPID=0")
	n.mustUpdate("is not running")

	n.setState("ActiveState=activating MainPID=7")
	_, err := n.updateAs("q1", n.prepare())
	wantText(t, "an update during the start", fmt.Sprint(err), "repeat the command once it runs")
}

func TestDryRunPredictsUpdate(t *testing.T) {
	n := runningNode(t)
	loaded := filepath.Join(n.bin, "loaded")
	check := func(want string) {
		t.Helper()
		setupBundle := n.prepare()
		before := n.files()
		n.save(loaded, "")

		predicted, err := n.updateJSON(setupBundle, true /* dryRun */)
		n.must(err)
		if after := n.files(); !maps.Equal(after, before) {
			t.Errorf("the dry run left the files %q, want %q", after, before)
		}
		if read(t, loaded) != "" {
			t.Error("the dry run reloaded the service")
		}

		got, err := n.updateJSON(setupBundle, false /* dryRun */)
		n.must(err)
		for dryRun, output := range map[bool]string{true: predicted, false: got} {
			want := fmt.Sprintf(`{"node":"q1","dry_run":%t,%s,"unshared_settings":[]}`+"\n", dryRun, want)
			if output != want {
				t.Errorf("the update prints\n%swant\n%s", output, want)
			}
		}
	}

	n.addUser("ann")
	check(`"changed":true,"needs_restart":false,"service":"running","files":["users"],"changes":["user ann: added"]`)

	n.save(n.setup.path(settingsFile), "sync: always\n")
	check(`"changed":true,"needs_restart":true,"service":"running","files":["qserver.yaml"],` +
		`"changes":["sync: always (was the default)"]`)
	check(`"changed":false,"needs_restart":true,"service":"running","files":[],"changes":[]`)

	n.setState("ActiveState=inactive MainPID=0")
	check(`"changed":false,"needs_restart":false,"service":"stopped","files":[],"changes":[]`)

	n.restart()
	check(`"changed":false,"needs_restart":false,"service":"running","files":[],"changes":[]`)
}

func TestUpdateNamesUnsharedSettings(t *testing.T) {
	n := runningNode(t)
	n.appendTo(n.configPath(configFile), "Sync: always # safer\njob-log-mask:\n  - iban\nsid: 2\nlog:\ndrain: 1s\n")
	n.save(n.setup.path(settingsFile), "drain: 2s\nwait: 1s\n")

	n.mustUpdate("run qserver init:\n  sync: always\n  job-log-mask: [iban]\nThe service")
}

func TestInstallationIsCheckedInSandbox(t *testing.T) {
	n := newTestNode(t)
	failure := filepath.Join(n.bin, "sandbox-error")
	n.save(failure, "qserver: -log is read-only\n")

	_, err := n.install(n.prepare())
	wantText(t, "the installation", fmt.Sprint(err), "sandbox: -log is read-only")
	wantText(t, "systemd-run", read(t, filepath.Join(n.bin, "sandbox")),
		"--property=ReadWritePaths=/a /b --property=ReadWritePaths=-/run/qserver "+n.program+" config ")

	n.save(failure, "")
	wantText(t, "a check that cannot run", n.mustInstall(n.prepare()), "were not checked in the service's sandbox")
}

func TestUpdateKeepsOwnSettings(t *testing.T) {
	n := runningNode(t)
	path := n.configPath(configFile)
	own := strings.Replace(read(t, path), n.dataPath(), "/srv/queues", 1) + "Max_Held: 5"
	n.save(path, own)

	n.save(n.setup.path(settingsFile), "sync: always\nmax-held: 7\n")
	n.mustUpdate(`its own "max-held: 5", which overrides "max-held: 7"`)
	for key, want := range map[string]string{"sync": "always", "max-held": "5", "data": "/srv/queues"} {
		if got := n.value(key); got != want {
			t.Errorf("%s is %q, want %q", key, got, want)
		}
	}

	n.appendTo(path, "drain: 1m\n")
	n.save(n.setup.path(settingsFile), "")
	n.prepare("-load-balancer", "lb")
	n.mustUpdate(`admin-hosts: ["q1", "lb"]`)
	if got, want := read(t, path), own+"\ndrain: 1m\n"; got != want {
		t.Errorf("without shared settings, the file has\n%swant\n%s", got, want)
	}
}

func TestRefusedUpdateChangesNothing(t *testing.T) {
	for want, breakUpdate := range map[string]func(n *testNode, b *bundle){
		"is older than the installed one": func(n *testNode, b *bundle) {
			n.save(n.configPath(configFile), "auth-file: users\n") // without the stamp
			n.addUser("bob")
			n.mustUpdate("Updated")
		},
		"another cluster's secret": func(_ *testNode, b *bundle) { b.Files[secretFile] = []byte("0123456789abcdef") },
		"without -update":          func(n *testNode, _ *bundle) { n.must(os.Remove(n.configPath(secretFile))) },
		"would have no effect":     func(n *testNode, _ *bundle) { n.save(n.configPath(configFile), "auth-file: x\n") },
		"cannot be appended":       func(n *testNode, _ *bundle) { n.appendTo(n.configPath(configFile), "...\n") },
		"could not start":          func(n *testNode, _ *bundle) { n.save(n.program+"-refuses", "") },
		"did not reload":           func(n *testNode, _ *bundle) { n.save(filepath.Join(n.bin, "refuse-reload"), "") },
		"sandbox: -log is read-only": func(n *testNode, _ *bundle) {
			n.save(filepath.Join(n.bin, "sandbox-error"), "qserver: -log is read-only\n")
		},
		"is a symbolic link": func(n *testNode, _ *bundle) {
			n.must(os.Rename(n.configPath(usersFile), n.configPath("managed")))
			n.must(os.Symlink("managed", n.configPath(usersFile)))
		},
	} {
		t.Run(want, func(t *testing.T) {
			n := runningNode(t)
			n.mustUpdate("no change")
			n.addUser("ann")
			n.save(n.setup.path(settingsFile), "sync: always\n")
			setupBundle := n.prepare()
			breakUpdate(n, setupBundle)
			before := n.files()

			stdout, dryErr := n.updateJSON(setupBundle, true /* dryRun */)
			_, err := n.updateAs("q1", setupBundle)

			isPredictable := want != "did not reload"
			if isPredictable && (stdout != "" || fmt.Sprint(dryErr) != fmt.Sprint(err)) {
				t.Errorf("the dry run prints %q with the error %v, want only the error %v", stdout, dryErr, err)
			}
			wantText(t, "the update", fmt.Sprint(err), want)
			if after := n.files(); !maps.Equal(after, before) {
				t.Errorf("the files are %q, want %q", after, before)
			}
			if got := read(t, filepath.Join(n.bin, "loaded")); got != read(t, n.configPath(usersFile)) {
				t.Errorf("the server has loaded the users\n%swant those of its file", got)
			}
		})
	}
}

func TestOutdatedCopyOfSetupDirectory(t *testing.T) {
	n := runningNode(t)
	outdated := directory(t.TempDir())
	n.must(os.CopyFS(string(outdated), os.DirFS(string(n.setup))))
	n.must(os.Chmod(outdated.path(secretFile), 0o600))
	n.addUser("ann")
	n.mustUpdate("user ann: added")
	installed := n.prepare().Plan.Revision
	before := n.files()

	// The copy's bundle is the later one, whatever the clock says.
	n.setup = outdated
	n.save(n.setup.path(settingsFile), "sync: always\n")
	later := n.prepare()
	later.Plan.Revision = installed + 1

	_, err := n.updateAs("q1", later)
	wantText(t, "an update", fmt.Sprint(err), "outdated copy of the setup directory")
	_, err = n.install(later)
	wantText(t, "an installation", fmt.Sprint(err), "outdated copy of the setup directory")
	if after := n.files(); !maps.Equal(after, before) {
		t.Errorf("the files are %q, want %q", after, before)
	}

	n.save(n.configPath(revisionFile), "0\n") // as the manual says
	n.mustUpdate("user ann: removed")
}

func TestRevisions(t *testing.T) {
	change := func(previous *bundle, users string, now int64) *bundle {
		next := &bundle{Files: map[string][]byte{usersFile: []byte(users)}}
		next.setRevision(previous, time.UnixMilli(now))
		return next
	}
	from16 := &bundle{Plan: plan{Revision: 2}}
	first := change(new(bundle), "a", 100)
	second := change(first, "b", 200)
	third := change(second, "c", 300)

	for name, tt := range map[string]struct {
		bundle    *bundle
		installed int64
		want      string
	}{
		"the same":                      {second, 200, "<nil>"},
		"a missed update":               {third, 100, "<nil>"},
		"after a run without a change":  {change(change(second, "b", 250), "c", 300), 200, "<nil>"},
		"after the clock went back":     {change(second, "c", 50), 200, "<nil>"},
		"a recreated directory":         {change(change(new(bundle), "b", 400), "d", 500), 300, "<nil>"},
		"a node that 1.6 has installed": {change(from16, "b", 400), 1, "<nil>"},
		"an older one":                  {second, 300, "is older"},
		"an unchanged copy":             {change(second, "b", 400), 300, "is older"},
		"a copy that was changed twice": {change(change(first, "x", 400), "y", 500), 200, "outdated copy"},
		"a copy from 1.6":               {change(from16, "x", 400), 200, "outdated copy"},
	} {
		wantText(t, name, fmt.Sprint(tt.bundle.checkFollows(tt.installed)), tt.want)
	}
}

func TestLock(t *testing.T) {
	n := runningNode(t)

	// Every user of the machine can do this.
	dir, err := os.Open(n.configPath(""))
	n.must(err)
	defer dir.Close()
	n.must(unix.Flock(int(dir.Fd()), unix.LOCK_SH))

	unlock, err := n.lock()
	n.must(err)
	defer unlock()

	if _, err := n.lock(); cli.ExitCode(err) != cli.ExitInUse {
		t.Errorf("a second command gets the error %v, want the status %d", err, cli.ExitInUse)
	}
}

func TestUpdateRenamesNode(t *testing.T) {
	n := runningNode(t)
	_, err := n.updateAs("n4", n.prepare("q1", "q2", "q3", "n4"))
	wantText(t, "the name of an additional host", fmt.Sprint(err), "is set up as q1")

	renamed := n.prepare("n1", "q2", "q3")
	_, err = n.updateAs("q2", renamed)
	wantText(t, "the name of another member", fmt.Sprint(err), "is set up as q1")

	_, err = n.updateAs("n1", renamed)
	n.must(err)
	if got := n.value("cluster-listen"); got != "n1:7001" {
		t.Errorf("cluster-listen is %q, want n1:7001", got)
	}
}

func TestInstallationWithoutUpdate(t *testing.T) {
	n := newTestNode(t)
	old := n.prepare()
	n.save(n.setup.path(settingsFile), "sync: always\n")
	n.mustInstall(n.prepare())
	if got := n.value("sync"); got != "always" {
		t.Errorf("a new node has sync %q, want always", got)
	}

	_, err := n.install(old)
	wantText(t, "an older bundle", fmt.Sprint(err), "is older than the installed one")

	before := n.files()[usersFile]
	old = n.prepare()
	n.addUser("ann")
	wantText(t, "a bundle with other users", n.mustInstall(n.prepare()), "with -update")
	if got := n.files()[usersFile]; got != before {
		t.Errorf("the users are %q, want %q", got, before)
	}

	n.must(os.Remove(n.configPath(usersFile)))
	_, err = n.install(old)
	wantText(t, "an older bundle's users", fmt.Sprint(err), "is older than the installed one")
}

func TestExistingSecretSkipsNoCheck(t *testing.T) {
	other, _ := prepared(t, "q1")
	for name, content := range map[string]string{
		caFile:     read(t, other.path(caFile)),
		usersFile:  read(t, other.path(usersFile)),
		configFile: "listen: 0.0.0.0:11211\ninsecure: on\n",
	} {
		n := newTestNode(t)
		n.save(n.configPath(secretFile), strings.TrimSpace(read(t, n.setup.path(secretFile)))+"\r\n")
		n.save(n.configPath(name), content)

		_, err := n.install(n.prepare())
		wantText(t, "an installation beside "+name, fmt.Sprint(err), "a-server-that-already-runs")
		if got := namesIn(t, n.configPath("")); len(got) != 2 {
			t.Errorf("beside %s, the installation left %q, want no new file", name, got)
		}
	}
}

func TestSettingsFile(t *testing.T) {
	setupPlan := plan{Hosts: []string{"q1", "q2", "q3"}}
	for text, want := range map[string]string{
		"sync: sometimes":              "settings.yaml:1: sync sometimes",
		"drain: 1s\nsync: never":       "settings.yaml:2: -sync never with -cluster",
		"max-item-size: 1GiB":          "more than -body-memory",
		"synk: always":                 "the closest match is sync",
		"Auth_File: /dev/null":         "qserver init sets auth-file itself",
		"sid: 2":                       "belongs to one node",
		"sync: always\nsync: always\n": "already set",
	} {
		_, err := parseSettings(settingsFile, []byte(text), setupPlan)
		wantText(t, text, fmt.Sprint(err), want)
	}

	generated, _ := parseValues(configFile, renderConfiguration(setupPlan, "q1", dataDir))
	keys := slices.Sorted(maps.Keys(generated))
	if !slices.Equal(keys, slices.Sorted(slices.Values(initKeys))) {
		t.Errorf("a configuration has the keys %q, want %q", keys, initKeys)
	}

	examples := strings.NewReplacer("# ", "# ", "#", "").Replace(settingsExamples)
	got, err := parseSettings(settingsFile, []byte(examples+"job-log-mask:\n  - iban\n  - pin\nlog:\n"), setupPlan)
	want := []string{
		"drain: 30s", "job-log-age: 7d", "job-log-mask: [iban, pin]", "job-log: 1GiB", "max-item-size: 16MiB",
		"memory: 256MiB", "sync: always",
	}
	if !slices.Equal(got, want) {
		t.Errorf("the examples give %q (error: %v), want %q", got, err, want)
	}
}

func TestBundleFollowsSettings(t *testing.T) {
	n := newTestNode(t)
	hasSettings := func() bool {
		content, err := unwrapBundle([]byte(read(t, n.setup.path(bundleFile))))
		n.must(err)
		return bytes.Contains(content, []byte(`"settings"`))
	}

	first := n.prepare().Plan.Revision
	n.appendTo(n.setup.path(settingsFile), "# a comment\n")
	if got := n.prepare().Plan.Revision; got != first {
		t.Errorf("a comment changed the revision from %d to %d", first, got)
	}
	if hasSettings() {
		t.Error("a bundle without settings has a field that release 1.6 refuses")
	}

	n.save(n.setup.path(settingsFile), "sync: always\n")
	n.prepare()
	n.must(os.Remove(n.setup.path(settingsFile)))
	n.prepare()
	wantText(t, "a lost file", read(t, n.setup.path(settingsFile)), "\nsync: always\n")
	if !hasSettings() {
		t.Error("the bundle has no settings after the loss of their file")
	}

	n.save(n.setup.path(settingsFile), "data: /tmp\n")
	err := prepare(t.Context(), n.setup, planChange{}, reporter{})
	if got := cli.ExitCode(err); got != cli.ExitConfig {
		t.Errorf("a refused key gives the status %d (error: %v), want %d", got, err, cli.ExitConfig)
	}
}

func TestRedirectedPasswordBecomesPrivate(t *testing.T) {
	n := newTestNode(t)
	path := n.setup.path(operatorPasswordFile)
	n.must(os.Chmod(path, 0o644))

	n.prepare()

	info, err := os.Stat(path)
	n.must(err)
	if info.Mode() != 0o600 {
		t.Errorf("the password has the mode %v, want 0600", info.Mode())
	}
}
