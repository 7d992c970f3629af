package offline

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"

	"qserver/e2e/support/testdisk"
	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/ulog"
)

func TestMain(m *testing.M) {
	testdisk.UseMemory()
	retryPause = 0
	os.Exit(m.Run())
}

// badDisk fails each read for which fails, given the bytes [from, to) of the file at path, returns true.
type badDisk struct {
	ulog.OS
	fails func(path string, from, to int64) bool
}

type badFile struct {
	ulog.File
	disk badDisk
	path string
}

func (d badDisk) OpenFile(name string, flag int) (ulog.File, error) {
	file, err := d.OS.OpenFile(name, flag)
	return badFile{File: file, disk: d, path: name}, err
}

func (f badFile) ReadAt(buf []byte, offset int64) (int, error) {
	if f.disk.fails(f.path, offset, offset+int64(len(buf))) {
		return 0, &os.PathError{Op: "read", Path: f.path, Err: syscall.EIO}
	}
	return f.File.ReadAt(buf, offset)
}

// badBlock returns a disk that cannot read one block of the file that is now at path, whatever it is renamed to.
func badBlock(t *testing.T, path string, offset int64) badDisk {
	t.Helper()
	bad, err := os.Stat(path)
	must(t, err)

	return badDisk{fails: func(path string, from, to int64) bool {
		info, err := os.Stat(path)
		return err == nil && os.SameFile(info, bad) && from < offset+rescueBlock && to > offset
	}}
}

// repairOn repairs dir, whose files it reads through disk.
func repairOn(disk ulog.FS, dir string, cut bool, progress Progress) (RepairReport, error) {
	var r repair
	err := r.run(disk, dir, cut, progress)
	return r.RepairReport, err
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

const (
	jobsPerQueue = 300
	jobBytes     = 200
	treePage     = 16 << 10
)

var testQueues = []string{"mail", "bill"}

// storeImage returns the files of a running store. Its jobs are in the tree if checkpoint is set, and else in the log.
func storeImage(t *testing.T, checkpoint bool) testdisk.Image {
	t.Helper()
	dir := t.TempDir()
	store, err := storage.OpenPassive(dir, storage.Options{SegmentBytes: 1 << 20})
	must(t, err)
	defer func() { must(t, store.Close()) }()

	session := store.NewSession()
	defer session.Close()
	for i := range jobsPerQueue {
		for _, name := range testQueues {
			_, err := session.Enqueue([]byte(name), storage.PutRequest{Body: fmt.Appendf(nil, "job %0*d", jobBytes-4, i)})
			must(t, err)
		}
		must(t, session.Commit())
		_, err := store.MakeDurable()
		must(t, err)
	}

	if checkpoint {
		must(t, store.Checkpoint(context.Background()))
	}
	return testdisk.ReadImage(t, dir)
}

// lostJobs checks a repaired directory, and returns how many jobs each queue lacks, and their sum over all queues.
func lostJobs(t *testing.T, dir string) (byQueue map[string]int64, total int64) {
	t.Helper()
	report, err := Check(dir, nil)
	if err != nil || len(report.Problems) > 0 {
		t.Fatalf("check after the repair: got %v, %v; want no problem", report.Problems, err)
	}

	byQueue = make(map[string]int64)
	total = int64(len(testQueues) * jobsPerQueue)
	for _, q := range report.Queues {
		total -= q.Items
		if q.Items != jobsPerQueue {
			byQueue[q.Name] = jobsPerQueue - q.Items
		}
	}
	return byQueue, total
}

// reportedLosses returns the numbers of lost messages in a report, by queue.
func reportedLosses(report RepairReport) map[string]int64 {
	losses := make(map[string]int64)
	line := regexp.MustCompile(`queue "(\w+)": at least (\d+) of its \d+ messages`)
	for _, match := range line.FindAllStringSubmatch(strings.Join(report.Missing, "\n"), -1) {
		losses[match[1]], _ = strconv.ParseInt(match[2], 10, 64)
	}
	return losses
}

func assertUnchanged(t *testing.T, dir string, want testdisk.Image) {
	t.Helper()
	got := testdisk.ReadImage(t, dir)
	got["lock"] = want["lock"]
	if !maps.EqualFunc(got, want, bytes.Equal) {
		t.Errorf("the files of %s have changed", dir)
	}
}

func TestRepairLosesOnlyAnUnreadablePage(t *testing.T) {
	image := storeImage(t, true)
	counted := 0
	for offset := int64(treePage); offset < int64(len(image["tree"])); offset += treePage {
		dir := image.Write(t)
		report, err := repairOn(badBlock(t, datadir.TreePath(dir), offset), dir, false, nil)
		must(t, err)

		lost, total := lostJobs(t, dir)
		text := strings.Join(report.Missing, "\n")
		if total > treePage/jobBytes {
			t.Errorf("offset %d: got %d lost jobs; want at most those of a page\n%s", offset, total, text)
		}
		if !maps.Equal(reportedLosses(report), lost) {
			t.Errorf("offset %d: got the report\n%s\nwant the losses %v", offset, text, lost)
		}
		if !strings.Contains(text, fmt.Sprintf("cannot read, starting at offset %d", offset)) {
			t.Errorf("offset %d: got the report\n%s\nwant the unreadable block", offset, text)
		}
		counted += len(lost)
	}
	if counted == 0 {
		t.Error("no page had jobs")
	}
}

func TestRepairSaysWhatItCannotCount(t *testing.T) {
	image := storeImage(t, true)
	maps.DeleteFunc(image, func(name string, _ []byte) bool { return name != "tree" })
	dir := image.Write(t)

	// Every version of the page with the queues' rows is lost, and no log can recreate them.
	disk := badDisk{fails: func(path string, from, to int64) bool {
		for page := from / treePage * treePage; path == datadir.TreePath(dir) && page < to; page += treePage {
			readsHeader := page >= from && page < int64(len(image["tree"]))
			if readsHeader && bytes.Contains(image["tree"][page:][:treePage], []byte("mail")) {
				return true
			}
		}
		return false
	}}
	report, err := repairOn(disk, dir, false, nil)
	must(t, err)

	text := strings.Join(report.Missing, "\n")
	for _, want := range []string{"queue number 1: its name and counters", "possibly whole queues"} {
		if !strings.Contains(text, want) {
			t.Errorf("got the report\n%s\nwant %q", text, want)
		}
	}
}

func TestRepairRetriesEveryRead(t *testing.T) {
	image := storeImage(t, true)
	dir := image.Write(t)
	for nth, reads := 1, 1; nth <= reads; nth++ {
		reads = 0
		disk := badDisk{fails: func(string, int64, int64) bool {
			reads++
			return reads >= nth && reads < nth+3
		}}
		if report, err := repairOn(disk, dir, false, nil); err != nil || len(report.Kept)+len(report.Missing) > 0 {
			t.Fatalf("read %d and the next two fail: got %+v, %v; want an intact store", nth, report, err)
		}
	}
	assertUnchanged(t, dir, image)
}

// A read of the mapped tree cannot be repeated by itself, so the step that it belongs to is.
func TestRepairRetriesAStep(t *testing.T) {
	results := []error{syscall.EIO, syscall.EIO, syscall.ENOSPC, nil}
	err := retryAfterIOError(func() (err error) {
		err, results = results[0], results[1:]
		return err
	})
	if !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("got %v; want the first error that is not an I/O error", err)
	}
}

func TestRepairChangesNothingOnAFailingDisk(t *testing.T) {
	image := storeImage(t, true)
	image["tree"] = append(image["tree"], make([]byte, maxLostBlocks*rescueBlock)...)
	image["tree"][bytes.Index(image["tree"], []byte("job 0"))] ^= 1 // gives the repair something to do

	dead := false
	for name, fails := range map[string]func(path string, from, to int64) bool{
		"the first page":  func(_ string, from, _ int64) bool { return from == 0 },
		"most of a file":  func(_ string, _, to int64) bool { return to > rescueBlock },
		"the whole log":   func(path string, _, _ int64) bool { return filepath.Base(path) != "tree" },
		"the disk, later": func(_ string, from, _ int64) bool { dead = dead || from > 4*treePage; return dead },
	} {
		dir := image.Write(t)
		report, err := repairOn(badDisk{fails: fails}, dir, false, nil)
		if !errors.Is(err, syscall.EIO) || errors.Is(err, datadir.ErrCorrupt) || len(report.Kept)+len(report.Missing) > 0 {
			t.Errorf("%s fails: got %+v, %v; want only an I/O error", name, report, err)
		}
		assertUnchanged(t, dir, image)
	}
}

func TestRepairOfAnUnreadableLogBlock(t *testing.T) {
	image := storeImage(t, false)
	for name, data := range image {
		last := bytes.LastIndex(data, []byte("job 0"))
		if last < 0 {
			continue
		}

		for at, want := range map[int]string{last / 2: "records of the update log: LSN", last: "possibly the last records"} {
			dir := image.Write(t)
			disk := badBlock(t, filepath.Join(dir, name), int64(at/rescueBlock*rescueBlock))
			report, err := repairOn(disk, dir, false, nil)
			must(t, err)

			if _, total := lostJobs(t, dir); total == 0 || total > rescueBlock/jobBytes+1 {
				t.Errorf("offset %d: got %d lost jobs; want those of one block", at, total)
			}
			if text := strings.Join(report.Missing, "\n"); !strings.Contains(text, want) {
				t.Errorf("offset %d: got the report\n%s\nwant %q", at, text, want)
			}
			isOriginal := func(path string) bool { return disk.fails(path, int64(at), int64(at+1)) }
			if !slices.ContainsFunc(report.Kept, isOriginal) {
				t.Errorf("offset %d: got only copies in %q; want the original, which may become readable", at, report.Kept)
			}
			if again, err := repairOn(disk, dir, false, nil); err != nil || len(again.Missing) > 0 {
				t.Errorf("offset %d: a second repair: got %+v, %v; want an intact store", at, again, err)
			}
		}
		return
	}
	t.Fatal("no file has the jobs")
}

// No later record shows that the last batch was synced, so a bad block in it resembles an interrupted write.
func TestRepairKeepsTheRestOfTheLastBatch(t *testing.T) {
	dir := t.TempDir()
	store, err := storage.OpenPassive(dir, storage.Options{SegmentBytes: 1 << 20})
	must(t, err)
	session := store.NewSession()
	for i := range jobsPerQueue * len(testQueues) {
		_, err := session.Enqueue([]byte(testQueues[i%len(testQueues)]), storage.PutRequest{Body: make([]byte, jobBytes)})
		must(t, err)
	}
	must(t, session.Commit())
	crashed := testdisk.ReadImage(t, dir)
	session.Close()
	must(t, store.Close())

	dir = crashed.Write(t)
	segment := filepath.Join(dir, crashed.Names("ulog/")[0])
	report, err := repairOn(badBlock(t, segment, 2*rescueBlock), dir, false, nil)
	must(t, err)
	if _, total := lostJobs(t, dir); total == 0 || total > rescueBlock/jobBytes+1 {
		t.Errorf("got %d lost jobs; want those of one block\n%s", total, strings.Join(report.Missing, "\n"))
	}
}

func TestInterruptedRepairStillReportsItsLosses(t *testing.T) {
	image := storeImage(t, true)
	dir := image.Write(t)
	page := bytes.LastIndex(image["tree"], fmt.Appendf(nil, "job %0*d", jobBytes-4, jobsPerQueue/2)) / treePage
	var first repair
	must(t, first.repairFiles(badBlock(t, datadir.TreePath(dir), int64(page*treePage)), dir, false, nil))

	second, err := Repair(dir, false, nil, nil)
	must(t, err)
	if want := reportedLosses(first.RepairReport); len(want) == 0 || !maps.Equal(reportedLosses(second), want) {
		t.Errorf("got %q; want the losses of %q", second.Missing, first.Missing)
	}
}

func TestFailedReadOfDivergedRecordsIsNotDamage(t *testing.T) {
	var file bytes.Buffer
	must(t, new(divergedHeader).write(&file))
	file.Write([]byte{1, 1, 'h', 'b'}) // a record

	for readable := range file.Len() {
		failure := iotest.ErrReader(&os.PathError{Op: "read", Path: "file", Err: syscall.EIO})
		in := bufio.NewReader(io.MultiReader(bytes.NewReader(file.Bytes()[:readable]), failure))
		err := new(divergedHeader).read(in, int64(file.Len()))
		if err == nil {
			_, err = (&divergedReader{in: in, size: int64(file.Len())}).next()
		}
		if !errors.Is(err, syscall.EIO) || errors.Is(err, datadir.ErrCorrupt) {
			t.Errorf("after %d bytes: got %v; want an I/O error", readable, err)
		}
	}
}

// A repair may be killed at any time, so it must have reported each loss while the next one could still find it.
func TestRepairReportsLossesBeforeItReplacesFiles(t *testing.T) {
	inTree, inLog := storeImage(t, true), storeImage(t, false)
	segment := inLog.Names("ulog/")[0]
	middleJob := fmt.Appendf(nil, "job %0*d", jobBytes-4, jobsPerQueue/2)

	for _, tt := range []struct {
		name, file string
		image      testdisk.Image
		offset     int
		cut        bool
	}{
		{"tree", "tree", inTree, bytes.LastIndex(inTree["tree"], middleJob), false},
		{"log", segment, inLog, bytes.Index(inLog[segment], middleJob), false},
		{"cut log", segment, inLog, bytes.Index(inLog[segment], middleJob), true},
		{"end of the log", segment, inLog, bytes.LastIndex(inLog[segment], []byte("job 0")), false},
	} {
		dir := tt.image.Write(t)
		disk := badBlock(t, filepath.Join(dir, tt.file), int64(tt.offset/rescueBlock*rescueBlock))

		var first, second []string
		killed := repair{notify: func(missing []string) error {
			first = missing
			return syscall.EPIPE
		}}
		if err := killed.run(disk, dir, tt.cut, nil); !errors.Is(err, syscall.EPIPE) {
			t.Fatalf("%s: got %v; want the error of the output", tt.name, err)
		}

		repeated := repair{notify: func(missing []string) error {
			second = append(second, missing...)
			return nil
		}}
		must(t, repeated.run(disk, dir, tt.cut, nil))
		if !slices.Equal(second, first) || !slices.Equal(second, repeated.Missing) {
			t.Errorf("%s: got %q, then %q, and the report %q; want the same", tt.name, first, second, repeated.Missing)
		}
	}
}

// unsyncableDir fails each fsync of one directory.
type unsyncableDir struct {
	ulog.OS
	path string
}

func (d unsyncableDir) SyncDir(path string) error {
	if path == d.path {
		return syscall.EIO
	}
	return d.OS.SyncDir(path)
}

// The data looks intact if an earlier repair has renamed a new tree or segment, and was killed or failed before the fsync.
func TestRepairOfIntactDataSyncsTheDirectories(t *testing.T) {
	dir := storeImage(t, true).Write(t)
	for _, path := range []string{dir, datadir.LogPath(dir)} {
		if _, err := repairOn(unsyncableDir{path: path}, dir, false, nil); !errors.Is(err, syscall.EIO) {
			t.Errorf("%s: got %v, want the error of the fsync", path, err)
		}
	}
}
