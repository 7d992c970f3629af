package cluster

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"qserver/storage/datadir"
	"qserver/storage/ulog"
)

// Locking: nothing here takes a lock. Callers of write and remove hold the lock of the directory "cluster". Callers of
// read need none, because write replaces a file atomically.

// Names in the subdirectory "cluster" of the data directory. A small file consists of a line of JSON and a line with
// its checksum. Any bytes after that are ignored.
const (
	clusterDirName   = datadir.ClusterName
	identityFile     = "identity"
	votesFile        = "votes"
	snapshotMetaFile = "snapshot"
	refusedFile      = "refused" // only in a copy of another node's directory
	logDirName       = "log"
	tempSuffix       = ".tmp"
)

// fileFormat is the newest format of the directory "cluster" that this version reads. A file without the JSON field
// Format has format 1. A version that changes the format of any file there must first raise that field in identityFile,
// which is read before the others.
const fileFormat = 1

// files reads and writes the small state files in a node's directory "cluster".
type files struct {
	fs  ulog.FS
	dir string
}

// write atomically and durably replaces the named file with a line that holds value as JSON, and a line with its
// checksum. Writes of the same file must not overlap.
//
// An existing temporary file is overwritten without truncating it, so that its blocks can be used on a full disk.
func (f files) write(name string, value any) error {
	content, err := encodeChecksummed(value)
	if err != nil {
		return err
	}

	path := filepath.Join(f.dir, name)
	tempPath := path + tempSuffix
	file, err := f.fs.OpenFile(tempPath, os.O_RDWR|os.O_CREATE)
	if err != nil {
		return err
	}

	if _, err := file.WriteAt(content, 0); err != nil {
		closeErr := file.Close()
		return fmt.Errorf("write %s: %w", path, errors.Join(err, closeErr))
	}

	syncErr := file.Sync()
	closeErr := file.Close()
	if err := errors.Join(syncErr, closeErr); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}

	if err := f.fs.Rename(tempPath, path); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return f.fs.SyncDir(f.dir)
}

// errFileCorrupt is wrapped by the error for a small file that is corrupt.
var errFileCorrupt = fmt.Errorf("%w: checksum mismatch", datadir.ErrCorrupt)

// read verifies the checksum of the named state file, and decodes its JSON into value. A missing file yields false and
// no error, unless it is the identity file and other files show that the node must have had one.
func (f files) read(name string, value any) (found bool, err error) {
	path := filepath.Join(f.dir, name)
	file, err := f.fs.OpenFile(path, os.O_RDONLY)
	if errors.Is(err, fs.ErrNotExist) {
		return false, f.checkMayBeMissing(name)
	}
	if err != nil {
		return false, err
	}
	defer file.Close()

	size, err := file.Size()
	if err != nil {
		return false, err
	}

	content := make([]byte, size)
	if bytesRead, err := file.ReadAt(content, 0); bytesRead < len(content) {
		return false, fmt.Errorf("read %s: %w", path, err)
	}

	// Check the format first, since a newer file may not decode into value.
	var header struct {
		Format int `json:"Format"`
	}
	intact := decodeChecksummed(content, &header)
	if intact && header.Format > fileFormat {
		return false, fmt.Errorf("%s: %w (cluster format %d; this version reads up to %d)",
			path, datadir.ErrNewerFormat, header.Format, fileFormat)
	}

	if !decodeChecksummed(content, value) {
		return false, fmt.Errorf("%s: %w", path, errFileCorrupt)
	}
	return true, nil
}

// checkMayBeMissing returns an error if the missing file is the identity of a node that has other state files. The
// identity is written first, so such a node is not new, but has lost it.
func (f files) checkMayBeMissing(name string) error {
	if name != identityFile {
		return nil
	}

	names, err := f.fs.ReadDir(f.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // a new node has no directory
	}
	if err != nil {
		return err
	}

	if slices.Contains(names, votesFile) || slices.Contains(names, snapshotMetaFile) {
		return fmt.Errorf("%s: %w: it is missing; %s", filepath.Join(f.dir, name), datadir.ErrCorrupt, Advice)
	}
	return nil
}

// encodeChecksummed returns a line with value as JSON, followed by a line with its checksum.
func encodeChecksummed(value any) ([]byte, error) {
	line, err := json.Marshal(value)
	checksum := crc32.Checksum(line, castagnoli)
	return fmt.Appendf(line, "\n%08x\n", checksum), err
}

// decodeChecksummed decodes the output of encodeChecksummed into value, and ignores any bytes after it. It returns false
// if content is truncated or corrupt.
func decodeChecksummed(content []byte, value any) bool {
	line, rest, _ := bytes.Cut(content, []byte("\n"))
	storedChecksum, _, complete := bytes.Cut(rest, []byte("\n"))
	if !complete {
		return false
	}

	checksum := crc32.Checksum(line, castagnoli)
	if string(storedChecksum) != fmt.Sprintf("%08x", checksum) {
		return false
	}

	return json.Unmarshal(line, value) == nil
}

// remove durably removes a file, if it exists.
func (f files) remove(name string) error {
	err := f.fs.Remove(filepath.Join(f.dir, name))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return f.fs.SyncDir(f.dir)
}
