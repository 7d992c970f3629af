//go:build !portable

package offline

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"qserver/storage/ulog"
)

const testFolio = 16 * rescueBlock

// folioDisk puts a page cache before a badDisk: without O_DIRECT, a bad block fails its whole folio. As on
// Btrfs, a direct read into memory that is not resident uses the cache too.
type folioDisk struct {
	badDisk
	refusesDirect bool
	directReads   map[int64]int // by offset
}

type folioFile struct {
	ulog.File
	disk folioDisk
	path string
}

func newFolioDisk(t *testing.T, path string, badOffset int64) folioDisk {
	t.Helper()
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		t.Skipf("the file system has no O_DIRECT: %v", err)
	}
	must(t, file.Close())
	return folioDisk{badDisk: badBlock(t, path, badOffset), directReads: make(map[int64]int)}
}

func (d folioDisk) OpenFile(name string, flag int) (ulog.File, error) {
	file, err := d.OS.OpenFile(name, flag)
	return folioFile{File: file, disk: d, path: name}, err
}

func (f folioFile) Fd() uintptr { return f.File.(interface{ Fd() uintptr }).Fd() }

func (f folioFile) ReadAt(buf []byte, offset int64) (int, error) {
	flags, err := unix.FcntlInt(f.Fd(), unix.F_GETFL, 0)
	if err != nil {
		return 0, err
	}

	from, to := offset, offset+int64(len(buf))
	if flags&unix.O_DIRECT == 0 || !isResident(buf) {
		from, to = from/testFolio*testFolio, (to+testFolio-1)/testFolio*testFolio
	} else if f.disk.refusesDirect || from%rescueBlock != 0 || to%rescueBlock != 0 {
		return 0, syscall.EINVAL
	} else {
		f.disk.directReads[offset]++
	}

	if f.disk.fails(f.path, from, to) {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(buf, offset)
}

// isResident reports whether the page that begins with buf has been faulted in.
func isResident(buf []byte) bool {
	var state byte
	address := unsafe.Pointer(unsafe.SliceData(buf))
	_, _, errno := unix.Syscall(unix.SYS_MINCORE, uintptr(address), 1, uintptr(unsafe.Pointer(&state)))
	return errno == 0 && state&1 != 0
}

func TestRepairKeepsTheRestOfAFolio(t *testing.T) {
	inTree, inLog := storeImage(t, true), storeImage(t, false)
	job := fmt.Appendf(nil, "job %0*d", jobBytes-4, jobsPerQueue*3/4)

	for name, most := range map[string]int64{
		"tree":                  treePage / jobBytes,
		inLog.Names("ulog/")[0]: rescueBlock/jobBytes + 1,
	} {
		image := inLog
		if name == "tree" {
			image = inTree
		}
		dir := image.Write(t)
		block := bytes.LastIndex(image[name], job) / rescueBlock

		disk := newFolioDisk(t, filepath.Join(dir, name), int64(block*rescueBlock))
		_, err := repairOn(disk, dir, false, nil)
		must(t, err)
		if _, total := lostJobs(t, dir); total == 0 || total > most {
			t.Errorf("%s: got %d lost jobs; want 1 to %d", name, total, most)
		}
		if reads := disk.directReads[int64(block+1)*rescueBlock]; reads > 10 {
			t.Errorf("%s: the disk read the next block %d times; want once per pass, not per record", name, reads)
		}
	}
}

func TestRescueReadsAroundABadBlock(t *testing.T) {
	data := make([]byte, 3*testFolio-100)
	rand.Read(data)
	path := filepath.Join(t.TempDir(), "file")
	must(t, os.WriteFile(path, data, 0o600))

	for name, tt := range map[string]struct {
		readFrom, bad, lostBytes int64
		refusesDirect            bool
	}{
		"in the first folio":        {bad: rescueBlock, lostBytes: rescueBlock},
		"before a short last block": {bad: 2 * testFolio, lostBytes: rescueBlock},
		"before what is read":       {readFrom: testFolio + 5000, bad: testFolio, lostBytes: rescueBlock},
		"without O_DIRECT":          {bad: testFolio, lostBytes: testFolio, refusesDirect: true},
	} {
		t.Run(name, func(t *testing.T) {
			disk := newFolioDisk(t, path, tt.bad)
			disk.refusesDirect = tt.refusesDirect
			rescue := newRescueFS(disk)
			file, err := rescue.OpenFile(path, os.O_RDONLY)
			must(t, err)
			defer file.Close()

			got, err := io.ReadAll(io.NewSectionReader(file, tt.readFrom, maxFolio))
			must(t, err)

			want := slices.Clone(data)
			clear(want[tt.bad:][:tt.lostBytes])
			if !bytes.Equal(got, want[tt.readFrom:]) {
				t.Errorf("got other data; want the file with %d zeros at offset %d", tt.lostBytes, tt.bad)
			}
			if lost := rescue.lost[path]; int64(len(lost)) != tt.lostBytes/rescueBlock || lost[0] != tt.bad {
				t.Errorf("got the lost blocks %v; want %d bytes at offset %d", lost, tt.lostBytes, tt.bad)
			}
		})
	}
}
