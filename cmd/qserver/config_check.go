package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"golang.org/x/sys/unix"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/server"
)

func configCommand() cli.Command {
	return cli.Command{
		Name:  "config",
		Usage: "[FILE] [flags]",
		Short: "validate a configuration",
		Help: `Checks the settings that a server would get from FILE, the environment and the server's flags,
and the files that they name. Then prints every effective value and its source as YAML, which is
itself a valid configuration file. It changes nothing and needs no running server. Run it as the
server's user to check file permissions too.

FILE defaults to QSERVER_CONFIG, or ` + systemConfigFile + ` if that exists. Commands for a
running server take its HTTP address from the same default. The server itself reads a file only
with -config or QSERVER_CONFIG, and only at startup.

The keys are the flags of qserver -help. Relative paths start at the file's directory. Flags
override the environment, which overrides the file.

  data: /var/lib/qserver
  memory: 256MiB
  admin-hosts: [queue.example.com, queue]
`,
		Run: checkConfig,
	}
}

// checkConfig implements qserver config. It prints the effective values only if the whole configuration is valid.
func checkConfig(_ context.Context, args, environ []string, stdout, stderr io.Writer) error {
	var effective bytes.Buffer
	cfg, err := describeConfig(&effective, args, environ)
	if err != nil {
		return err
	}

	// Report the mistakes of both checks at once. The server is never run.
	srv, serverErr := server.New(cfg, server.Options{})
	pathsErr := checkPaths(cfg)
	if err := errors.Join(serverErr, pathsErr); err != nil {
		return err
	}

	printConfigWarnings(stderr, cfg, srv)
	_, err = effective.WriteTo(stdout)
	return err
}

// describeConfig loads the configuration that the arguments of qserver config select, and writes its values to effective.
func describeConfig(effective io.Writer, args, environ []string) (*config.Config, error) {
	if len(args) > 0 && !strings.HasPrefix(args[0], "-") {
		args = append([]string{"-config"}, args...) // FILE is short for -config FILE
	}

	defaultFile := defaultConfigFile(environ, systemConfigFile)
	environ = append(slices.Clone(environ), "QSERVER_CONFIG="+defaultFile)

	memoryLimit, _ := containerMemory(memlimit.FromCgroup) // like the server, assume none if it is unknown
	cfg, err := config.Describe(effective, memoryLimit, args, environ)
	if word, ok := errors.AsType[config.WordError](err); ok {
		return nil, cli.UsageError("config: unexpected argument %q; FILE comes before the flags (qserver config -help)",
			string(word))
	}
	if err != nil {
		return nil, settingsError(err)
	}
	return cfg, nil
}

// printConfigWarnings prints the notes and warnings about a valid configuration.
func printConfigWarnings(stderr io.Writer, cfg *config.Config, srv *server.Server) {
	for _, note := range cfg.Notes {
		fmt.Fprintln(stderr, "qserver:", note)
	}

	if warning := cfg.MemoryWarning(); warning != "" {
		fmt.Fprintln(stderr, "qserver: warning:", warning)
	}

	for _, warning := range srv.PortWarnings() {
		fmt.Fprintln(stderr, "qserver: warning:", warning)
	}
}

// settingsError adds an exit code to an error from package config: ExitConfig if the configuration file is at fault,
// and ExitUsage otherwise.
func settingsError(err error) error {
	if _, ok := errors.AsType[*config.FileError](err); ok {
		return cli.WithCode(cli.ExitConfig, err)
	}
	return cli.WithCode(cli.ExitUsage, err)
}

// checkPaths checks the paths that server.New does not, because the server uses them only later.
func checkPaths(cfg *config.Config) error {
	err := errors.Join(
		flagPathError("-data", cfg.Data, checkDataPath(cfg)),
		flagPathError("-log", cfg.Log, checkLogPath(cfg.Log)),
		flagPathError("-pid", cfg.PIDFile, checkRuntimePath(cfg.PIDFile, cfg.Data)),
		flagPathError("-socket", cfg.Socket, checkRuntimePath(cfg.Socket, cfg.Data)),
		flagPathError("-cmd", cfg.Programs, checkProgramsPath(cfg.Programs)),
	)
	return cli.WithCode(cli.ExitCreate, err)
}

// flagPathError adds a flag and its path to err, unless that is nil.
func flagPathError(flag, path string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %s: %w", flag, path, err)
}

// checkDataPath checks the data directory or, since the server creates missing ones, its nearest existing ancestor.
func checkDataPath(cfg *config.Config) error {
	if cfg.CheckData() != nil {
		return nil // server.New reports a regular file
	}
	return checkDirectory(nearestExisting(cfg.Data), unix.W_OK)
}

// checkLogPath checks that the log is writable, unless it goes to a standard stream.
func checkLogPath(path string) error {
	if path == "" || path == "-" {
		return nil
	}
	return checkWritable(path)
}

// checkRuntimePath checks that the server can create its PID file or socket, if it has one.
func checkRuntimePath(path, dataDir string) error {
	inDataDir := filepath.Dir(path) == filepath.Clean(dataDir) // which exists by the time these are created
	if path == "" || inDataDir {
		return nil
	}
	return checkWritable(path)
}

// checkProgramsPath checks that the server can enter the directory of -cmd, if it has one.
func checkProgramsPath(dir string) error {
	if dir == "" {
		return nil
	}
	return checkDirectory(dir, unix.X_OK)
}

// nearestExisting returns path if it exists, and otherwise its closest ancestor that does.
func nearestExisting(path string) string {
	path = filepath.Clean(path)

	// The root and "." are their own parents.
	for isMissing(path) && path != filepath.Dir(path) {
		path = filepath.Dir(path)
	}
	return path
}

func isMissing(path string) bool {
	_, err := os.Stat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// checkWritable returns an error unless this user can write to file, or create it in its directory.
func checkWritable(file string) error {
	info, err := os.Stat(file)
	switch {
	case err != nil: // presumably the file does not exist yet
		return checkDirectory(filepath.Dir(file), unix.W_OK)
	case info.IsDir():
		return unix.EISDIR
	}
	return unix.Access(file, unix.W_OK)
}

// checkDirectory returns an error unless dir is a directory to which this user has the given access, such as
// unix.W_OK.
func checkDirectory(dir string, access uint32) error {
	// The suffix "/." makes the call fail if dir is not a directory.
	if err := unix.Access(dir+"/.", access); err != nil {
		return fmt.Errorf("directory %s: %w", dir, err)
	}
	return nil
}
