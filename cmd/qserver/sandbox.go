package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// explainSandbox extends a startup error with the systemd setting that may have caused it. inUnit reports whether systemd
// started the process.
func explainSandbox(err error, inUnit bool) error {
	if errors.Is(err, syscall.EROFS) {
		return fmt.Errorf("%w; under systemd, create the directory and allow it with ReadWritePaths=DIR in: "+
			"systemctl edit qserver", err)
	}

	pathErr, ok := errors.AsType[*fs.PathError](err)
	denied := ok && errors.Is(pathErr, fs.ErrPermission)
	if !inUnit || !denied {
		return err
	}

	for _, protectedDir := range []string{"/home", "/root", "/run/user"} {
		if isWithin(pathErr.Path, protectedDir) {
			return fmt.Errorf("%w; a unit with ProtectHome=yes cannot use this path at all: "+
				"choose another, and allow it with ReadWritePaths=", err)
		}
	}
	return err
}

// checkPrivateTmp returns an error if systemd will delete the data directory when the service stops.
func checkPrivateTmp(dataDir string) error {
	path, err := filepath.Abs(dataDir)
	if err != nil {
		return nil // there is no way to tell
	}

	mounts, _ := os.ReadFile("/proc/self/mountinfo") // absent on systems without systemd
	if inPrivateTmp(path, string(mounts)) {
		return fmt.Errorf("%s is in the unit's private temporary directory (PrivateTmp=): move it to /var/lib", path)
	}
	return nil
}

// inPrivateTmp reports whether the innermost mount that contains path was created by PrivateTmp=yes. mountinfo is the
// content of /proc/self/mountinfo.
func inPrivateTmp(path, mountinfo string) (private bool) {
	innermost := ""
	for line := range strings.Lines(mountinfo) {
		// A line starts with: ID, parent's ID, device, root within that device, mount point.
		fields := strings.Fields(line)
		if len(fields) <= 4 {
			continue
		}

		root := fields[3]
		mountPoint := fields[4]
		if isWithin(path, mountPoint) && len(mountPoint) >= len(innermost) {
			innermost = mountPoint
			private = strings.Contains(root, "/systemd-private-")
		}
	}
	return private
}

// isWithin reports whether path is dir or lies below it.
func isWithin(path, dir string) bool {
	dirPrefix := strings.TrimSuffix(dir, "/") + "/" // the slash keeps /home from matching /homework
	return strings.HasPrefix(path+"/", dirPrefix)
}
