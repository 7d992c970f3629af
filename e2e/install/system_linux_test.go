//go:build e2e

package install

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// jail is the root directory of a chroot.
type jail string

func newJail(t *testing.T) jail {
	testmode.NeedRoot(t, "use chroot")
	dir := t.TempDir()
	must(t, os.Chmod(dir, 0o755))
	return jail(dir)
}

func (j jail) path(name string) string { return filepath.Join(string(j), name) }

// command runs a program in the jail as owner, which is UID:GID.
func (j jail) command(t *testing.T, owner string, argv ...string) *exec.Cmd {
	user, group, _ := strings.Cut(strings.TrimSpace(owner), ":")
	uid, uidErr := strconv.Atoi(user)
	gid, gidErr := strconv.Atoi(group)
	must(t, errors.Join(uidErr, gidErr))
	return &exec.Cmd{Path: argv[0], Args: argv, Dir: "/", Env: []string{"PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"},
		SysProcAttr: &syscall.SysProcAttr{Chroot: string(j), Credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}}}
}

// sh runs a script as root.
func (j jail) sh(t *testing.T, script string) string {
	t.Helper()
	return output(t, j.command(t, "0:0", "/bin/sh", "-ec", script))
}

func unitValue(t *testing.T, unit, key string) string {
	t.Helper()
	m := regexp.MustCompile(`(?m)^` + key + `=(.*)$`).FindStringSubmatch(unit)
	if m == nil {
		t.Fatalf("the unit has no %s", key)
	}
	return m[1]
}

// newDebian returns a jail with a copy of a minimal Debian.
func newDebian(t *testing.T) jail {
	j := newJail(t)
	base := filepath.Join(harness.ToolsDir(), "debian-base")
	if _, err := os.Stat(base); err != nil {
		testmode.NotInstalled(t, "the minimal Debian")
	}
	output(t, exec.Command("cp", "-a", base+"/.", string(j)))
	return j
}

func TestDeb(t *testing.T) {
	t.Parallel()
	j := newDebian(t)
	write(t, j.path("old.deb"), read(t, released(t, "*_"+runtime.GOARCH+".deb")))
	// No systemd runs here. This records what the package asks of it.
	write(t, j.path("usr/local/bin/systemctl"), `#!/bin/sh
		echo "systemctl $*" >>/calls
		case $1 in
		is-active) [ -e /active ] ;;
		is-enabled) [ -L /etc/systemd/system/multi-user.target.wants/qserver.service ] ;;
		esac`)
	calls := func() string { return j.sh(t, "cat /calls; rm /calls") }

	contains(t, j.sh(t, "mkdir -p /run/systemd/system; dpkg -i /old.deb"), "systemctl enable --now qserver")
	if got := calls(); strings.Contains(got, " start ") || strings.Contains(got, " enable ") {
		t.Errorf("the installation starts the service:\n%s", got)
	}

	// A host that has only workers never starts the service. rpm passes the number of installed versions.
	const postinstall = "/var/lib/dpkg/info/qserver.postinst"
	contains(t, j.sh(t, postinstall+" 1"), "systemctl enable --now qserver")
	for _, upgrade := range []string{"dpkg -i /old.deb", postinstall + " 2"} {
		if got := j.sh(t, upgrade); strings.Contains(got, "To start it") {
			t.Errorf("%s advises to start a service that was never enabled:\n%s", upgrade, got)
		}
	}

	if got := j.sh(t, "dpkg --verify qserver; stat -c '%U:%G %a' /var/lib/qserver"); got != "qserver:qserver 750\n" {
		t.Errorf("after the installation: %s", got)
	}
	contains(t, j.sh(t, `zcat /usr/share/man/man1/qserver.1.gz | head -n 1; grep -c . /usr/share/doc/qserver/copyright
		bash -c '. /usr/share/bash-completion/completions/qserver; COMP_LINE="qserver sta" COMP_POINT=11 _qserver; echo $COMPREPLY'`), ".TH QSERVER 1", "status")
	const manual = "/usr/share/doc/qserver"
	contains(t, j.sh(t, "qserver -help"), manual)
	checkManual(t, j.path(manual))

	// Follow the comments in the configuration file.
	const conffile = "/etc/qserver/qserver.yaml"
	edited := strings.Replace(onFreePorts(t).Replace(read(t, j.path(conffile))), "#auth-file", "auth-file", 1)
	write(t, j.path(conffile), edited)
	_, createUser, _ := strings.Cut(regexp.MustCompile("Create it with: .*").FindString(edited), ": ")
	j.sh(t, "echo secret | "+createUser)

	unit := read(t, j.path("usr/lib/systemd/system/qserver.service"))
	owner := j.sh(t, "echo $(id -u "+unitValue(t, unit, "User")+"):$(getent group "+unitValue(t, unit, "Group")+" | cut -d: -f3)")
	contains(t, output(t, j.command(t, owner, "/usr/bin/qserver", "config", "-log", "/var/log/qserver/log", "-socket", "/run/qserver/socket")),
		"data: /var/lib/qserver ", conffile+":")
	runtimeDirectory := "RUNTIME_DIRECTORY=/run/" + unitValue(t, unit, "RuntimeDirectory")
	startService := func() *harness.Process {
		cmd := j.command(t, owner, strings.Fields(unitValue(t, unit, "ExecStart"))...)
		cmd.Env = append(cmd.Env, runtimeDirectory)
		return start(t, cmd)
	}
	service := startService()
	contains(t, j.sh(t, "qserver put mail one; qserver put mail two; qserver status"), "/var/lib/qserver", "mail")
	reload := j.command(t, owner, "/bin/sh", "-c", strings.ReplaceAll(unitValue(t, unit, "ExecReload"), "$$", "$"))
	reload.Env = append(reload.Env, runtimeDirectory, "MAINPID="+strconv.Itoa(service.Pid))
	output(t, reload)
	if _, ok := service.Line("auth file reloaded"); !ok {
		t.Fatalf("no reload:\n%s", service.Output())
	}

	// Upgrade the running service to a release that changes the default configuration.
	j.sh(t, `dpkg-deb -R /old.deb /new; sed -i 's/~.*-1$/-1/' /new/DEBIAN/control; echo '# new' >>/new`+conffile+`
		dpkg-deb -Znone -b /new /new.deb
		dpkg --compare-versions $(dpkg-deb -f /old.deb Version) lt $(dpkg-deb -f /new.deb Version)
		rm -f /usr/sbin/policy-rc.d; touch /active; dpkg --force-confold -i /new.deb >/out; rm /active
		! grep 'enable --now' /out`)
	if got := calls(); !strings.Contains(got, "try-restart qserver.service") || strings.Contains(got, "stop") || strings.Contains(got, "disable") {
		t.Errorf("the upgrade does not just restart the service:\n%s", got)
	}
	if read(t, j.path(conffile)) != edited {
		t.Error("the upgrade replaced the configuration")
	}
	service.Stop()
	service = startService()
	contains(t, j.sh(t, "qserver take mail"), "one")
	service.Stop()

	// A removal keeps the service enabled for the next installation. Only a purge, or rpm's final removal, disables it.
	const enabled = "/etc/systemd/system/multi-user.target.wants/qserver.service"
	j.sh(t, "mkdir -p "+filepath.Dir(enabled)+"; ln -s /usr/lib/systemd/system/qserver.service "+enabled)
	j.sh(t, "qserver check /var/lib/qserver; dpkg -r qserver; test -f "+conffile+"; test -L "+enabled)
	if got := calls(); !strings.Contains(got, "stop qserver.service") || strings.Contains(got, "disable") {
		t.Errorf("the removal does not just stop the service:\n%s", got)
	}
	contains(t, j.sh(t, "dpkg -i /new.deb; test -e "+enabled), "enabled, but down")
	j.sh(t, "/var/lib/dpkg/info/qserver.prerm 0")
	contains(t, calls(), "stop qserver.service", "disable qserver.service")
	contains(t, j.sh(t, "dpkg -P qserver"), "were kept")
	for _, file := range []string{conffile, enabled, "/usr/bin/qserver", "/usr/lib/systemd/system/qserver.service"} {
		if _, err := os.Lstat(j.path(file)); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s after the purge: %v", file, err)
		}
	}

	j.sh(t, "dpkg -i /new.deb")
	write(t, j.path(conffile), edited)
	service = startService()
	contains(t, j.sh(t, "qserver take mail"), "two")
	service.Stop()

	// systemd refuses a symbolic link as the state directory. Its target may be on a disk that is not mounted yet.
	contains(t, j.sh(t, "mv /var/lib/qserver /kept; ln -s /disk/qserver /var/lib/qserver; dpkg -i /new.deb"), "bind mount")
}

func TestRPM(t *testing.T) {
	t.Parallel()
	need(t, "rpm")
	file := released(t, "*."+map[string]string{"amd64": "x86_64", "arm64": "aarch64"}[runtime.GOARCH]+".rpm")
	got := output(t, exec.Command("rpm", "--dbpath", t.TempDir(), "-qp", "--scripts", "--qf", "[%{FILENAMES} %{FILEMODES:perms} %{FILEFLAGS:fflags}\n]", file))
	contains(t, got, "/usr/bin/qserver -rwxr-xr-x", "/etc/qserver/qserver.yaml -rw-r--r-- cn\n", "/usr/lib/systemd/system/qserver.service -rw-r--r--",
		"/THIRD-PARTY-LICENSES -rw-r--r-- l\n", "/qserver.1.gz", "/site-functions/_qserver", "useradd --system",
		"/usr/share/doc/qserver/docs/alerts.md -rw-r--r--", "/usr/share/doc/qserver/scripts/monitoring/alerts.yml -rw-r--r--")
	if strings.Contains(got, "\n/var/lib") {
		t.Errorf("the package owns the data directory:\n%s", got)
	}
}

// With on-failure, systemd takes a death by SIGHUP, SIGINT, SIGTERM or SIGPIPE for success and leaves the server down.
func TestUnitRestartsAfterAnySignal(t *testing.T) {
	if got := unitValue(t, read(t, checkout, "packaging/qserver.service"), "Restart"); got != "always" {
		t.Errorf("Restart=%s, want always", got)
	}
}

func TestUnit(t *testing.T) {
	t.Parallel()
	need(t, "systemd-analyze")
	unit := filepath.Join(t.TempDir(), "qserver.service")
	text := strings.ReplaceAll(read(t, checkout, "packaging/qserver.service"), "/usr/bin/qserver", harness.Binary(t))
	must(t, os.WriteFile(unit, []byte(text), 0o644))
	// An unknown directive is only a warning, and the machine's own units may cause others.
	if got := output(t, exec.Command("systemd-analyze", "verify", "--man=no", unit)); strings.Contains(got, "qserver") {
		t.Errorf("systemd-analyze verify:\n%s", got)
	}
	output(t, exec.Command("systemd-analyze", "security", "--offline=yes", "--threshold=20", unit))
}
