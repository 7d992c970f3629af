package setup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"qserver/cmd/qserver/cli"
)

// sandboxProperties decide which files the service can read and write.
const sandboxProperties = "User,Group,SupplementaryGroups,ProtectSystem,ProtectHome,PrivateTmp,PrivateDevices," +
	"ReadWritePaths,ReadOnlyPaths,InaccessiblePaths,BindPaths,BindReadOnlyPaths,TemporaryFileSystem," +
	"StateDirectory,LogsDirectory,RuntimeDirectory,CacheDirectory"

// directoryRoots are where systemd puts the directories that it manages for a service.
var directoryRoots = map[string]string{
	"StateDirectory":   "/var/lib",
	"LogsDirectory":    "/var/log",
	"RuntimeDirectory": "/run",
	"CacheDirectory":   "/var/cache",
}

// checkInSandbox runs qserver with args in a transient unit that sees the file system as the service does, with its
// drop-ins. It only warns if systemd cannot run the check, which must not prevent a password's revocation.
func (m *machine) checkInSandbox(ctx context.Context, args []string, out reporter) error {
	if !m.systemd {
		return nil
	}

	refusal, err := m.runInSandbox(ctx, args)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		out.warn("the settings were not checked in the service's sandbox: %v", err)
	case refusal != "":
		return cli.WithCode(cli.ExitConfig, fmt.Errorf("the server could not start in the service's sandbox: %s\n"+
			"Choose a path under /var/log/qserver or %s, or allow the directory with ReadWritePaths=DIR in: "+
			"systemctl edit qserver\nThe service cannot see /home, /root or your /tmp", refusal, dataDir))
	}
	return nil
}

// runInSandbox returns the error message of qserver, or "" if it succeeds. An error means that it did not run.
func (m *machine) runInSandbox(ctx context.Context, args []string) (refusal string, err error) {
	properties, err := systemctlOutput(ctx, "show", "--property="+sandboxProperties)
	if err != nil {
		return "", err
	}

	// The options --wait and --pipe need D-Bus, which a minimal host lacks. A oneshot unit and a file do not.
	stderr, err := os.CreateTemp(filepath.Join(m.root, "run"), "qserver-check-")
	if err != nil {
		return "", err
	}
	defer os.Remove(stderr.Name())
	defer stderr.Close()

	cmd := exec.CommandContext(ctx, "systemd-run", "--collect", "--property=Type=oneshot",
		"--property=TimeoutStartSec=90", "--property=StandardOutput=null", "--property=StandardError=file:"+stderr.Name())
	cmd.Args = append(cmd.Args, sandboxOptions(properties)...)
	cmd.Args = append(cmd.Args, m.program)
	cmd.Args = append(cmd.Args, args...)

	output, runErr := cmd.CombinedOutput()
	if runErr == nil {
		return "", nil
	}

	message, err := os.ReadFile(stderr.Name())
	if refusal, ran := strings.CutPrefix(string(message), "qserver: "); ran {
		return strings.TrimSpace(refusal), nil
	}
	return "", errors.Join(fmt.Errorf("systemd-run: %w: %s", runErr, bytes.TrimSpace(output)), err)
}

// sandboxOptions converts the output of systemctl show to options of systemd-run. The service's own directories are
// only made writable, since systemd would otherwise change their modes, and remove the running server's sockets.
func sandboxOptions(properties string) (options []string) {
	for line := range strings.Lines(properties) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		root, isDirectory := directoryRoots[name]

		switch {
		case isDirectory:
			for dir := range strings.FieldsSeq(value) {
				options = append(options, "--property=ReadWritePaths=-"+filepath.Join(root, dir))
			}
		case value != "":
			options = append(options, "--property="+name+"="+value)
		}
	}
	return options
}
