package storage_test

import (
	"bytes"
	"errors"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testdisk"
	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/datadir"
)

// keepUntilRefused enqueues large jobs, keeps every fourth and acks the rest once the tree has them. It returns how many were
// kept before the first refusal.
func keepUntilRefused(t *testing.T, size int) (kept int) {
	disk, _ := testdisk.Small(t, 40<<20)
	synctest.Test(t, func(t *testing.T) {
		dir, o := filepath.Join(disk, "data"), smallOptions()
		o.Sync, o.MinFreeDisk = storage.SyncNever, 64<<20
		s := open(t, dir, o)
		c := s.NewSession()
		defer c.Close()
		for full := false; !full; {
			for i := 0; i < 1<<18/size*4 && !full; i++ {
				name, p := q, storage.PutRequest{Body: make([]byte, size)}
				if i%4 == 0 {
					name = []byte("kept")
				}
				_, err := c.Enqueue(name, p)
				if full = errors.Is(err, storage.ErrDiskFull); !full && i%4 == 0 {
					kept++
				} else if !full {
					noErrors(t, err)
				}
			}
			noErrors(t, c.Commit(), s.Checkpoint(t.Context()))
			drain(t, s, "q")
			noErrors(t, s.Checkpoint(t.Context()), storage.Housekeep(s))
			synctest.Wait() // no time passes, so nothing is left to the work of every second
		}
		wantCounts(t, s, "kept", int64(kept), int64(kept), 0)
		noErrors(t, s.Close())
		wantSound(t, dir)
	})
	return kept
}

func TestDeletedBodiesDoNotFillDisk(t *testing.T) {
	// This many jobs fit in data format 3, which frees the space of a deleted body at once.
	controls := map[int]int{largeSize: 6131, 100_000: 324}

	for _, size := range testmode.Size([]int{largeSize, 100_000}, []int{100_000}) {
		if got, control := keepUntilRefused(t, size), controls[size]; got < control*9/10 {
			t.Errorf("refused with %d jobs of %d bytes, expected about %d", got, size, control)
		}
	}
}

func TestShrinkThatCannotFitIsNotTried(t *testing.T) {
	disk, resize := testdisk.Small(t, 1<<30)
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		o := smallOptions()
		o.Log = slog.New(slog.NewTextHandler(&log, nil))
		s := open(t, filepath.Join(disk, "data"), o)
		putMany(t, s, "left", 20, 300_000)
		putMany(t, s, "q", 120, 300_000)
		noErrors(t, s.Checkpoint(t.Context()))
		time.Sleep(1500 * time.Millisecond)
		free, _, err := datadir.Space(disk)
		noErrors(t, err)
		resize(1<<30 - free + 2<<20)
		drain(t, s, "q")
		time.Sleep(time.Minute)
		if size := s.Stats().TreeBytes; size < 40_000_000 {
			t.Fatalf("the tree shrank to %d bytes, expected no room for that", size)
		}
		resize(1 << 30)
		time.Sleep(time.Minute)
		if size := s.Stats().TreeBytes; size > 10<<20 {
			t.Errorf("the tree has %d bytes, expected it to shrink once there is room", size)
		}
		noErrors(t, s.Close())
		if strings.Contains(log.String(), "no space left") {
			t.Errorf("the disk was filled:\n%s", &log)
		}
	})
}
