package storage

import (
	"context"
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"time"

	"qserver/internal/fspath"
	"qserver/storage/datadir"
	"qserver/storage/ulog"
)

// Freeing disk space takes disk space: the checkpoint copies the pages that it changes, and a smaller tree or log is a
// new file. So a store with large files holds a reserve, and releases it when it is drained on a full disk. The reserve
// is an unlinked file, which the end of the process releases too, in time for the next recovery.
const (
	diskReserveBytes = 8 << 20 // or 1/32 of a smaller disk

	// drainedMessages is how many messages a drained store may still have. Their acks fit into a small log.
	drainedMessages = 10_000
)

// diskReserveLoop keeps some disk space in reserve, as an unlinked file, because shrinking the store's files takes
// space too. On a full disk, it releases the reserve once most messages are gone. It checks every second, until ctx is
// canceled.
func (cp *checkpointer) diskReserveLoop(ctx context.Context) {
	var reserve diskReserve
	defer reserve.release()

	tick := time.NewTicker(time.Second)
	defer tick.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			cp.adjustDiskReserve(&reserve)
		}
	}
}

// adjustDiskReserve allocates or releases the reserve, which is disk space set aside so that the store can still shrink
// its files on a full disk.
func (cp *checkpointer) adjustDiskReserve(reserve *diskReserve) {
	if reserve.size == 0 {
		_, diskSize, err := datadir.Space(cp.admission.dir)
		if err != nil || diskSize == 0 {
			return // retried at the next tick
		}
		reserve.size = min(diskReserveBytes, diskSize/32)
	}

	size := reserve.size
	switch {
	case cp.diskBytes() < size: // a store this small needs no reserve
		reserve.release()

	case cp.admission.diskFull.Load():
		// Release it only if the next checkpoint is small. A large one would use up the freed space.
		if cp.fewMessagesRemain() && cp.admission.uncheckpointedBytes.Load() <= size/2 {
			reserve.release()
		}

	case reserve.file == nil && !cp.admission.filesRemoved.Load(): // not held, and the data directory is still in place
		if hasRoom := cp.admission.diskBudget.Load() > 2*size; hasRoom {
			reserve.file, _ = allocateUnlinked(datadir.OutgoingPath(cp.admission.dir), size) // retried at the next tick
		}
	}
}

// diskReserve is disk space that an unlinked file holds.
type diskReserve struct {
	size int64     // 0 until the size of the disk is known
	file ulog.File // nil while the space is not held
}

// release frees the space, if it is held.
func (r *diskReserve) release() {
	if r.file != nil {
		_ = r.file.Close() // it has no data
		r.file = nil
	}
}

// diskBytes returns the combined size of the tree and the log.
func (cp *checkpointer) diskBytes() int64 {
	treeBytes, _ := cp.file.Size()
	logBytes, _ := cp.ulog.Size()
	return treeBytes + logBytes
}

// fewMessagesRemain reports whether the remaining messages are few, and take a small part of the store's files.
func (cp *checkpointer) fewMessagesRemain() bool {
	cp.indexMu.Lock()
	summary := cp.ix.Summary()
	cp.indexMu.Unlock()

	return summary.Live <= drainedMessages && summary.Bytes <= cp.diskBytes()/4
}

// allocateUnlinked allocates size bytes in an unlinked file in dir. Closing the file frees the space.
func allocateUnlinked(dir string, size int64) (ulog.File, error) {
	if err := fspath.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}

	path := filepath.Join(dir, "reserve-"+rand.Text())
	file, err := ulog.OS{}.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL)
	if err != nil {
		return nil, err
	}

	if err := os.Remove(path); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	if err := file.Allocate(size); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}
