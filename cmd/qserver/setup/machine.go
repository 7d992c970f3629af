package setup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"qserver/cmd/qserver/cli"
	"qserver/internal/fspath"
	"qserver/internal/shell"
)

// The system packages use these names.
const (
	configDir   = "/etc/qserver"
	dataDir     = "/var/lib/qserver"
	serviceUser = "qserver"
	serviceUnit = "qserver.service"
)

// machine is where a node is installed: this system, or the directory in -root.
type machine struct {
	root    string
	program string              // the qserver binary
	user    *syscall.Credential // the service's; nil for the current user
	systemd bool                // systemd runs, and has the service's unit
}

// inspectLocalMachine returns where to install: under root for the current user or, if root is "", system-wide for the
// service's user.
func inspectLocalMachine(ctx context.Context, root string) (*machine, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}

	if root != "" {
		absRoot, err := filepath.Abs(root)
		if err != nil {
			return nil, err
		}
		return &machine{root: absRoot, program: program}, nil
	}

	if os.Geteuid() != 0 {
		err := fmt.Errorf("-node writes to %s: run it with sudo, or install for yourself with -root DIR", configDir)
		return nil, cli.WithCode(cli.ExitCreate, err)
	}

	credential, err := lookUpServiceUser()
	if err != nil {
		return nil, cli.WithCode(cli.ExitConfig, fmt.Errorf("%w: install the package first, or use -root DIR", err))
	}

	systemd, err := systemdHasUnit(ctx)
	if err != nil {
		return nil, fmt.Errorf("look for the systemd service: %w", err)
	}
	return &machine{root: "/", program: program, user: credential, systemd: systemd}, nil
}

// systemdHasUnit reports whether systemd is running, and the service's unit is installed.
func systemdHasUnit(ctx context.Context) (bool, error) {
	running, err := fspath.Exists("/run/systemd/system")
	if err != nil || !running {
		return false, err
	}

	err = systemctl(ctx, "cat")
	_, refused := errors.AsType[*exec.ExitError](err)
	if refused || errors.Is(err, exec.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

// lookUpServiceUser returns the user and group IDs of the account under which the packaged service runs.
func lookUpServiceUser() (*syscall.Credential, error) {
	account, err := user.Lookup(serviceUser)
	if err != nil {
		return nil, err
	}
	groups, err := account.GroupIds()
	if err != nil {
		return nil, err
	}

	// Convert all IDs to numbers: the user's, its primary group's, and then those of its groups.
	texts := append([]string{account.Uid, account.Gid}, groups...)
	var ids []uint32
	for _, text := range texts {
		id, err := strconv.ParseUint(text, 10, 32)
		if err != nil {
			return nil, err
		}
		ids = append(ids, uint32(id))
	}
	return &syscall.Credential{Uid: ids[0], Gid: ids[1], Groups: ids[2:]}, nil
}

// configPath returns the path of a file in the configuration directory.
func (m *machine) configPath(name string) string { return filepath.Join(m.root, configDir, name) }

func (m *machine) dataPath() string { return filepath.Join(m.root, dataDir) }

// makeDirectories creates the directories for the configuration and the data, if they are missing.
func (m *machine) makeDirectories() error {
	if err := makeDirectory(m.configPath(""), 0o755, nil); err != nil {
		return err
	}
	return makeDirectory(m.dataPath(), 0o750, m.user)
}

// removeLeftovers deletes the temporary files of an interrupted installation, some of which hold secrets.
func (m *machine) removeLeftovers() error {
	entries, err := os.ReadDir(m.configPath(""))
	if err != nil {
		return err
	}

	written := append([]string{candidateFile, revisionFile}, nodeFiles...)
	for _, entry := range entries {
		isItsTemp := func(name string) bool { return strings.HasPrefix(entry.Name(), tempPrefix(name)) }
		if entry.Name() != candidateFile && !slices.ContainsFunc(written, isItsTemp) {
			continue
		}
		if err := os.Remove(m.configPath(entry.Name())); err != nil {
			return err
		}
	}
	return nil
}

// lock keeps other runs of qserver init out of the configuration directory until unlock is called, and cleans up after
// an interrupted update. It locks the secret, which is never replaced, because every user could hold a lock on the
// directory. A machine without the secret cannot be updated, and so needs no lock.
func (m *machine) lock() (unlock func(), err error) {
	secret, err := os.Open(m.configPath(secretFile))
	if errors.Is(err, fs.ErrNotExist) {
		return func() {}, nil
	}
	if err != nil {
		return nil, err
	}

	err = syscall.Flock(int(secret.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		inUse := fmt.Errorf("another command is changing %s: repeat this one later", m.configPath(""))
		err = cli.WithCode(cli.ExitInUse, inUse)
	}
	if err != nil {
		return nil, errors.Join(err, secret.Close())
	}

	interrupted := transaction{dir: m.configPath("")}
	if err := interrupted.finish(); err != nil {
		return nil, errors.Join(err, secret.Close())
	}
	return func() { secret.Close() }, nil
}

// permissions returns the mode and group of a new file. The service can read the secrets, but not change them.
func (m *machine) permissions(name string) (mode fs.FileMode, group int) {
	switch {
	case name == caFile || name == configFile || name == revisionFile:
		return 0o644, ownGroup
	case m.user == nil:
		return 0o600, ownGroup
	default:
		return 0o640, int(m.user.Gid)
	}
}

// write installs a file in the configuration directory.
func (m *machine) write(name string, content []byte) error {
	mode, group := m.permissions(name)
	return writeFile(m.configPath(name), content, mode, group)
}

// checkConfig runs qserver config as the service's user, without the caller's environment, and then in the service's
// sandbox. flags override the file.
func (m *machine) checkConfig(ctx context.Context, file string, out reporter, flags ...string) error {
	args := append([]string{"config", file}, flags...)

	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, m.program, args...)
	cmd.Dir = "/"
	cmd.Env = []string{}
	cmd.Stderr = &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: m.user, Setsid: true} // that user must not get root's terminal

	err := cmd.Run()
	if err == nil {
		return m.checkInSandbox(ctx, args, out)
	}

	status := cli.ExitConfig
	if cmd.ProcessState.ExitCode() == cli.ExitIO {
		status = cli.ExitIO // the configuration may be right
	}

	if stderr.Len() > 0 {
		message := strings.TrimSpace(stderr.String())
		err = errors.New(strings.TrimPrefix(message, "qserver: "))
	}
	err = fmt.Errorf("the server could not start: %w; correct that, and repeat the command", err)
	return cli.WithCode(status, err)
}

func (m *machine) stopService(ctx context.Context) error {
	if !m.systemd {
		return nil
	}
	return systemctl(ctx, "stop")
}

// startService starts the service, now and at every boot. It never restarts a running one: the command often runs on
// all nodes at once, and the cluster would lose its majority. needsRestart only makes it ask the operator for a
// restart. Without systemd, it prints the command that starts the server.
func (m *machine) startService(ctx context.Context, needsRestart bool, out reporter) error {
	if !m.systemd {
		command := shell.Quote(m.program) + " -config " + shell.Quote(m.configPath(configFile))
		if m.user != nil {
			command = "runuser -u " + serviceUser + " -- " + command
		}
		out.printLine("No systemd service runs it. Start or restart the server with:\n\n  %s", command)
		return nil
	}

	wasRunning := systemctl(ctx, "is-active") == nil
	if err := systemctl(ctx, "enable", "--now"); err != nil {
		return fmt.Errorf("%w\nThe server's log has the reason: journalctl -u qserver", err)
	}

	switch {
	case wasRunning && needsRestart:
		out.printLine("The service still runs with its previous settings. " +
			"Restart it, one node at a time: systemctl restart qserver")
	case wasRunning:
		out.printLine("The service is running, and was not restarted. " +
			"Restart it if its settings have changed since it started.")
	default:
		out.printLine("The service is running, and starts at boot.")
	}
	return nil
}

// systemctl runs a command on the service's unit.
func systemctl(ctx context.Context, args ...string) error {
	_, err := systemctlOutput(ctx, args...)
	return err
}

// systemctlOutput runs a command on the service's unit, and returns what it has printed.
func systemctlOutput(ctx context.Context, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "systemctl", append(args, serviceUnit)...)
	output, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(output))
		return "", cli.WithCode(cli.ExitNotDone, err)
	}
	return string(output), nil
}
