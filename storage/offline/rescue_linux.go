//go:build !portable

package offline

import (
	"bytes"
	"errors"
	"io"

	"golang.org/x/sys/unix"

	"qserver/storage/ulog"
)

// dropFromPageCache asks the kernel to forget its copy of the start of a file. That is only a hint, so errors are
// ignored. The rest stays, because the cache may have the only readable copy of a bad block.
func dropFromPageCache(fd uintptr) {
	_ = unix.Fadvise(int(fd), 0, maxFolio, unix.FADV_DONTNEED) // the kernel keeps a folio that is only partly in range
}

// readDirect returns the block at start, which is short at the end of the file. It bypasses the page cache, and nothing
// else may use the file meanwhile. It fails on a file system without O_DIRECT.
func readDirect(file ulog.File, start int64) (block []byte, err error) {
	osFile, ok := file.(interface{ Fd() uintptr })
	if !ok {
		return nil, errors.ErrUnsupported
	}

	flags, err := unix.FcntlInt(osFile.Fd(), unix.F_GETFL, 0)
	if err != nil {
		return nil, err
	}
	if _, err := unix.FcntlInt(osFile.Fd(), unix.F_SETFL, flags|unix.O_DIRECT); err != nil {
		return nil, err
	}
	defer func() {
		if _, restoreErr := unix.FcntlInt(osFile.Fd(), unix.F_SETFL, flags); restoreErr != nil {
			err = restoreErr
		}
	}()

	return readAligned(file, start)
}

// readAligned reads the block at start into aligned memory, as O_DIRECT requires.
func readAligned(file ulog.File, start int64) ([]byte, error) {
	size, err := file.Size()
	if err != nil {
		return nil, err
	}

	// The memory must be resident. Btrfs disables page faults during a direct read, and may then silently read through
	// the page cache instead, where a bad block also fails its neighbors.
	const mapFlags = unix.MAP_ANON | unix.MAP_PRIVATE | unix.MAP_POPULATE
	block, err := unix.Mmap(-1, 0, rescueBlock, unix.PROT_READ|unix.PROT_WRITE, mapFlags)
	if err != nil {
		return nil, err
	}
	defer func() { _ = unix.Munmap(block) }()

	// Only the length counts. After a short last block, ReadAt goes on unaligned, and may get EINVAL instead of EOF.
	length, err := file.ReadAt(block, start)
	if int64(length) < min(rescueBlock, size-start) {
		return nil, errors.Join(io.ErrUnexpectedEOF, err)
	}
	return bytes.Clone(block[:length]), nil
}
