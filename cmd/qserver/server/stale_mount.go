package server

import (
	"errors"
	"io/fs"
)

// A file that is mounted alone, as by docker run -v or a subPath in Kubernetes, stays the same file when the host
// replaces it. Reading it again then succeeds, but returns the old content.

var errStaleMount = errors.New("it is mounted as a single file, which the host has since replaced or removed: " +
	"mount its directory instead, or restart the container after each change")

// checkMount returns an error if path is the mount of a file that no longer exists at its source.
func checkMount(path string) error {
	if path == "" || !isStaleMount(path) {
		return nil
	}
	return &fs.PathError{Op: "reload", Path: path, Err: errStaleMount}
}

// checkMounts returns and logs the errors of checkMount for paths.
func (s *Server) checkMounts(paths []string) (errs error) {
	for _, path := range paths {
		if err := checkMount(path); err != nil {
			s.log.Error("cannot see changes to a file; still using its old content", "error", err)
			errs = errors.Join(errs, err)
		}
	}
	return errs
}
