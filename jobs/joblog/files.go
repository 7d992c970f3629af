package joblog

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"qserver/internal/apitypes"
)

// The directory holds these files, and the log ignores any others:
//
//	NUMBER.ndjson                the active file, or a closed one that log shippers may still be reading
//	NUMBER-FROM-TO.ndjson.zst    a compressed closed file, with the period of its entries
//	compressing                  the next compressed file, until it is complete
//	coverage                     the state; locked by the writer
const (
	plainSuffix      = ".ndjson"
	compressedSuffix = ".ndjson.zst"
	tempName         = "compressing"
	stateName        = "coverage"
	nameLayout       = "20060102T150405.000Z"

	stateBytes = 8 << 10 // fixed, so that gaps can be recorded on a full disk
)

// file is a file of entries. Their times need not be in order, because the clock can be set back.
type file struct {
	number, size int64
	from, to     int64 // Unix ns, in whole ms; to is exclusive
	compressed   bool
}

func (f file) name() string {
	if f.compressed {
		return f.compressedName()
	}
	return f.plainName()
}

// plainName returns the file's name while it is uncompressed, such as 0000000007.ndjson.
func (f file) plainName() string { return fmt.Sprintf("%010d%s", f.number, plainSuffix) }

// compressedName returns the file's name once it is compressed, which has the form NUMBER-FROM-TO.ndjson.zst.
func (f file) compressedName() string {
	from := fromNanos(f.from).Format(nameLayout)
	to := fromNanos(f.to).Format(nameLayout)
	return fmt.Sprintf("%010d-%s-%s%s", f.number, from, to, compressedSuffix)
}

// parseName extracts the number and period from a file name. It does not validate: see isLogFileName.
func parseName(name string) (parsed file) {
	stem := strings.TrimSuffix(name, compressedSuffix)
	stem = strings.TrimSuffix(stem, plainSuffix)
	parts := strings.Split(stem, "-") // NUMBER, or NUMBER-FROM-TO for a compressed file

	parsed.number, _ = strconv.ParseInt(parts[0], 10, 64)
	if len(parts) == 3 {
		from, _ := time.Parse(nameLayout, parts[1])
		to, _ := time.Parse(nameLayout, parts[2])
		parsed.from = from.UnixNano()
		parsed.to = to.UnixNano()
		parsed.compressed = true
	}

	return parsed
}

// isLogFileName reports whether name is that of a plain or compressed log file. Only such a name is unchanged by
// parsing it and formatting the result.
func isLogFileName(name string) bool { return parseName(name).name() == name }

// extendPeriod widens the time range of the file's entries to include the given one.
func (f *file) extendPeriod(from, to time.Time) {
	if f.to == 0 { // no entries yet
		f.from = from.UnixNano()
	}

	f.from = min(f.from, from.UnixNano())
	f.to = max(f.to, to.UnixNano())
}

// state records the period that the files cover, and its gaps. It is stored as JSON in the file stateName. Only the
// writer goroutine uses it and the methods of writer, so they need no lock.
type state struct {
	From    time.Time      `json:"from"`
	To      time.Time      `json:"to"` // every earlier attempt is in a file or a gap
	Gaps    []apitypes.Gap `json:"gaps"`
	Stopped bool           `json:"stopped"` // no attempt followed To

	// These fields detect files that another program has removed or truncated.
	Removed    int64 `json:"removed"` // the number of the last file that the log has removed
	Active     int64 `json:"active"`
	ActiveSize int64 `json:"active_size"`
}

// openFile opens a file in dir, unless it is a symbolic link. A file that it creates is private to its owner.
func openFile(dir, name string, flag int) (*os.File, error) {
	return os.OpenFile(filepath.Join(dir, name), flag|syscall.O_NOFOLLOW, 0o600)
}

// syncFile fsyncs the file or directory at path.
func syncFile(path string) error {
	handle, err := os.Open(path)
	if err != nil {
		return err
	}

	syncErr := handle.Sync()
	closeErr := handle.Close()
	return errors.Join(syncErr, closeErr)
}

func (w *writer) path(name string) string { return filepath.Join(w.Dir, name) }

// remove deletes a file from the log's directory. It is not an error if the file does not exist.
func (w *writer) remove(name string) error {
	err := os.Remove(w.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// open locks and reads the job log's directory, which it creates if necessary, and repairs what a crash or a failed
// write has left.
func (w *writer) open() error {
	if err := w.lockDir(); err != nil {
		return err
	}

	if err := w.loadFiles(); err != nil {
		return err
	}
	if !w.stateLoaded {
		if err := w.loadState(); err != nil {
			return err
		}
	}
	w.recordMissingFiles()

	removeErr := w.remove(tempName) // left by an interrupted compression
	limitErr := w.enforceSizeLimit()
	saveErr := w.syncAndSaveState()
	return errors.Join(removeErr, limitErr, saveErr)
}

// lockDir opens and locks w.stateFile, creating it and the directory if necessary.
func (w *writer) lockDir() (err error) {
	_, statErr := os.Stat(w.path(stateName))
	mustCreateState := statErr != nil
	if mustCreateState && !w.hasFreeSpace(stateBytes) {
		return errNoFreeSpace
	}

	if err := os.Mkdir(w.Dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}

	w.stateFile, err = openFile(w.Dir, stateName, os.O_RDWR|os.O_CREATE)
	if err != nil {
		return err
	}

	// The job log needs its own lock: the previous process releases the data directory before it has closed the log.
	if err := syscall.Flock(int(w.stateFile.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return fmt.Errorf("lock %s: %w", w.stateFile.Name(), err)
	}

	return nil
}

// loadFiles reads the directory, and sets w.active to the log file that takes new entries and w.closed to the older
// ones. The active file need not exist yet.
func (w *writer) loadFiles() error {
	files, err := w.repairAndPruneFiles()
	if err != nil {
		return err
	}

	// Continue the newest file, unless it is already compressed.
	var active file
	last := len(files) - 1
	switch {
	case len(files) == 0:
		active = file{number: 1}
	case files[last].compressed:
		active = file{number: files[last].number + 1}
	default:
		active = files[last]
		files = files[:last]
	}

	w.active = active
	w.closed = files
	w.closedBytes = 0
	for _, closed := range files {
		w.closedBytes += closed.size
	}

	return nil
}

// repairAndPruneFiles cuts half-written lines off the plain (uncompressed) log files, and removes those that are
// duplicates or have lost their contents. It returns the log files that remain, oldest first.
func (w *writer) repairAndPruneFiles() (files []file, err error) {
	listing, err := os.ReadDir(w.Dir) // sorted, so a compressed file precedes the plain file that it was made from
	if err != nil {
		return nil, err
	}
	listing = slices.DeleteFunc(listing, func(dirEntry fs.DirEntry) bool { return !isLogFileName(dirEntry.Name()) })

	for i, dirEntry := range listing {
		logFile, err := w.repairAndLoadFile(dirEntry)
		if err != nil {
			return nil, err
		}

		// The file was compressed, but its plain original was left behind.
		isDuplicate := len(files) > 0 && files[len(files)-1].number == logFile.number

		// Only the newest file may be empty. recordMissingFiles reports the hole that removing an older one leaves.
		isLost := logFile.size == 0 && i < len(listing)-1

		if !logFile.compressed && (isDuplicate || isLost) {
			if err := w.remove(logFile.name()); err != nil {
				return nil, err
			}
			continue
		}

		files = append(files, logFile)
	}

	return files, nil
}

// repairAndLoadFile returns a log file with its size and period, after repairing it if it is plain.
func (w *writer) repairAndLoadFile(dirEntry fs.DirEntry) (file, error) {
	logFile := parseName(dirEntry.Name())
	if !logFile.compressed {
		return w.repair(logFile)
	}

	info, err := dirEntry.Info()
	if err != nil {
		return file{}, err
	}

	logFile.size = info.Size()
	return logFile, nil
}

// repair truncates an uncompressed log file after its last valid line, since a crash may have left half of one. It
// returns the file with the resulting size, and the period that the entries span.
func (w *writer) repair(plain file) (file, error) {
	handle, err := openFile(w.Dir, plain.name(), os.O_RDWR)
	if err != nil {
		return file{}, err
	}
	defer handle.Close()

	valid, err := measureValidLines(handle, plain.number)
	if err != nil {
		return file{}, err
	}

	return valid, handle.Truncate(valid.size)
}

// measureValidLines reads the uncompressed log file with that number from reader. It returns the time range of its
// entries, and its size up to the end of the last valid line.
func measureValidLines(reader io.Reader, number int64) (file, error) {
	measured := file{number: number}
	var offset int64

	lines := bufio.NewReaderSize(reader, maxLine)
	err := eachLine(lines, func(logLine line) error {
		offset += int64(len(logLine))
		if !logLine.wellFormed() {
			return nil
		}

		unixNanos, ok := logLine.nanos()
		if !ok {
			return nil
		}

		// A file's period is in whole milliseconds, and its end is exclusive.
		unixMS := unixNanos / int64(time.Millisecond)
		measured.extendPeriod(time.UnixMilli(unixMS), time.UnixMilli(unixMS+1))
		measured.size = offset
		return nil
	})

	return measured, err
}

// loadState merges the state saved by the previous process into w.state, and records the downtime as a gap, a period
// for which entries may be missing. If the saved state is missing or corrupt, the whole period of the existing files
// becomes a gap. After an I/O error nothing has changed, and the next open tries again.
func (w *writer) loadState() error {
	text, err := io.ReadAll(io.LimitReader(w.stateFile, stateBytes))
	if err != nil {
		return err
	}

	w.stateLoaded = true
	current := w.state // what this process has recorded before it could open the directory

	var saved state
	err = json.NewDecoder(bytes.NewReader(text)).Decode(&saved)
	if err != nil || saved.From.IsZero() {
		w.recordExistingFilesAsGap(current.From)
		return nil
	}

	startedAt := current.From
	stoppedAt := earlier(saved.To, startedAt) // the clock may have been set back in between
	downtime := apitypes.Gap{From: stoppedAt, To: startedAt, Reason: apitypes.GapCrashed}
	if saved.Stopped {
		downtime.Reason = apitypes.GapStopped
	}

	// The merged state covers the time ranges of both processes, and has the gaps of both.
	w.state = saved
	w.state.From = earlier(saved.From, startedAt)
	w.state.To = current.To
	w.state.Stopped = false
	for _, gap := range current.Gaps {
		w.addGap(gap)
	}
	w.addGap(downtime)
	return nil
}

// recordExistingFilesAsGap handles the loss of the saved state, without which nobody knows whether the files are
// complete. It sets the log's start to its oldest entry, and records the time from there to end as a gap: entries may
// be missing in it.
func (w *writer) recordExistingFilesAsGap(end time.Time) {
	oldest := w.active
	if len(w.closed) > 0 {
		oldest = w.closed[0]
	}

	if oldest.size > 0 {
		w.state.From = fromNanos(oldest.from)
		w.addGap(unreadableGap(w.state.From, end))
	}
}

// recordMissingFiles compares the log files with the saved state, so that searches can report the periods whose entries
// were lost. It records such a gap for each hole in the files' numbering, and if the active (newest) file is missing or
// truncated.
func (w *writer) recordMissingFiles() {
	saved := &w.state
	now := time.Now().UTC()

	activeMissing := w.active.number < saved.Active
	activeTruncated := w.active.number == saved.Active && w.active.size < saved.ActiveSize

	entriesEnd := w.recordNumberingHoles(now)
	if activeMissing || activeTruncated {
		// entriesEnd is exclusive, and lost entries may share the millisecond of the last one that remains.
		lostFrom := entriesEnd.Add(-time.Millisecond)
		w.addGap(unreadableGap(lostFrom, now))
	}

	// Make the state match the files that exist now.
	saved.Removed = min(saved.Removed, w.active.number-1)
	saved.Active = w.active.number
	saved.ActiveSize = w.active.size
}

// recordNumberingHoles detects missing log files by the holes in their consecutive numbers, and records the period of
// each hole as a gap. It returns the time at which the entries of the remaining files end.
func (w *writer) recordNumberingHoles(now time.Time) time.Time {
	files := append(slices.Clone(w.closed), w.active)
	prevNumber := w.state.Removed // the number of the last file that the log itself has removed
	prevEnd := w.state.From       // the time at which the log starts

	for i, logFile := range files {
		hasEntries := logFile.to != 0

		if logFile.number > prevNumber+1 {
			holeEnd := now
			if hasEntries {
				holeEnd = fromNanos(logFile.from)
			}

			if i == 0 { // the oldest files are missing, so the log merely starts later
				w.state.From = holeEnd
				w.state.Removed = logFile.number - 1
			} else {
				w.addGap(unreadableGap(prevEnd, holeEnd))
			}
		}

		prevNumber = logFile.number
		if hasEntries {
			prevEnd = fromNanos(logFile.to)
		}
	}

	return prevEnd
}

// syncAndSaveState writes w.state, the period that the log covers and its gaps, to the state file and fsyncs it. It
// does nothing if the directory is not open.
func (w *writer) syncAndSaveState() error {
	if w.stateFile == nil {
		return nil
	}

	// Notice if another program has removed the file. Writing to the open descriptor would still succeed.
	if _, err := os.Stat(w.path(stateName)); err != nil {
		return err
	}

	// The state claims that the entries exist, so fsync them first.
	if err := w.syncNewestFiles(); err != nil {
		return err
	}

	return w.overwriteStateFile()
}

// syncNewestFiles fsyncs the last closed file and the active one. Compressing a file has already synced it.
func (w *writer) syncNewestFiles() error {
	var recent []file
	if len(w.closed) > 0 {
		recent = append(recent, w.closed[len(w.closed)-1])
	}
	recent = append(recent, w.active)

	for _, logFile := range recent {
		if logFile.compressed || logFile.size == 0 {
			continue
		}

		path := w.path(logFile.name())
		if err := syncFile(path); err != nil {
			return err
		}
	}

	return nil
}

// overwriteStateFile writes and fsyncs w.state in place and at a fixed size, so that gaps can be recorded on a full disk.
func (w *writer) overwriteStateFile() error {
	text, err := json.Marshal(w.state)
	if err != nil {
		return err
	}

	paddingLen := max(0, stateBytes-len(text))
	padding := bytes.Repeat([]byte(" "), paddingLen)
	text = append(text, padding...)

	_, writeErr := w.stateFile.WriteAt(text, 0)
	syncErr := w.stateFile.Sync()
	return errors.Join(writeErr, syncErr)
}

// unlockDir unlocks the directory. Closing is not enough, because a child process may have the file open for a moment.
func (w *writer) unlockDir() {
	if w.stateFile == nil {
		return // the directory is not open
	}

	_ = syscall.Flock(int(w.stateFile.Fd()), syscall.LOCK_UN)
	w.stateFile.Close()
	w.stateFile = nil
}
