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
		Short: "validate a configuration and print the effective values",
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
	if len(args) > 0 && !strings.HasPrefix(args[0], "-") {
		args = append([]string{"-config"}, args...) // FILE is short for -config FILE
	}
	environ = append(slices.Clone(environ), "QSERVER_CONFIG="+defaultConfigFile(environ, systemConfigFile))

	memoryLimit, _ := containerMemory(memlimit.FromCgroup) // like the server, assume none if it is unknown
	var effective bytes.Buffer
	c, err := config.Describe(&effective, memoryLimit, args, environ)
	if word, ok := errors.AsType[config.WordError](err); ok {
		return cli.UsageError("config: unexpected argument %q; FILE comes before the flags (qserver config -help)", string(word))
	}
	if err != nil {
		return settingsError(err)
	}

	// Report the mistakes of both checks at once. The server is never run.
	s, serverErr := server.New(c, server.Options{})
	pathsErr := checkPaths(c)
	if err := errors.Join(serverErr, pathsErr); err != nil {
		return err
	}

	for _, note := range c.Notes {
		fmt.Fprintln(stderr, "qserver:", note)
	}
	if warning := c.MemoryWarning(); warning != "" {
		fmt.Fprintln(stderr, "qserver: warning:", warning)
	}
	for _, warning := range s.PortWarnings() {
		fmt.Fprintln(stderr, "qserver: warning:", warning)
	}
	_, err = effective.WriteTo(stdout)
	return err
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
func checkPaths(c *config.Config) error {
	var errs []error

	// The server creates missing directories, so check the nearest one that exists.
	if c.CheckData() == nil { // server.New reports a regular file
		if err := checkDirectory(nearestExisting(c.Data), unix.W_OK); err != nil {
			errs = append(errs, fmt.Errorf("-data %s: %w", c.Data, err))
		}
	}

	logsToFile := c.Log != "" && c.Log != "-"
	if logsToFile {
		if err := checkWritable(c.Log); err != nil {
			errs = append(errs, fmt.Errorf("-log %s: %w", c.Log, err))
		}
	}

	runtimeFiles := []struct{ flag, path string }{{"pid", c.PIDFile}, {"socket", c.Socket}}
	for _, f := range runtimeFiles {
		inDataDir := filepath.Dir(f.path) == filepath.Clean(c.Data) // which exists by the time these are created
		if f.path == "" || inDataDir {
			continue
		}
		if err := checkWritable(f.path); err != nil {
			errs = append(errs, fmt.Errorf("-%s %s: %w", f.flag, f.path, err))
		}
	}

	if c.Programs != "" {
		if err := checkDirectory(c.Programs, unix.X_OK); err != nil {
			errs = append(errs, fmt.Errorf("-cmd %s: %w", c.Programs, err))
		}
	}
	return cli.WithCode(cli.ExitCreate, errors.Join(errs...))
}

// nearestExisting returns path if it exists, and otherwise its closest ancestor that does.
func nearestExisting(path string) string {
	path = filepath.Clean(path)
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
	case err != nil:
		return checkDirectory(filepath.Dir(file), unix.W_OK)
	case info.IsDir():
		return unix.EISDIR
	}
	return unix.Access(file, unix.W_OK)
}

// checkDirectory returns an error unless dir is a directory to which this user has the given access, such as
// unix.W_OK.
func checkDirectory(dir string, access uint32) error {
	if err := unix.Access(dir+"/.", access); err != nil {
		return fmt.Errorf("directory %s: %w", dir, err)
	}
	return nil
}
