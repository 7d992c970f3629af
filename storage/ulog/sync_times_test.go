package ulog_test

import (
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/storage/ulog"
)

// timedDisk is a log on a disk that discards all data, and whose syncs take simulated time.
type timedDisk struct {
	ulog.FS
	t     *testing.T
	log   *ulog.Log
	delay time.Duration
}

type timedFile struct {
	ulog.File
	disk *timedDisk
}

func (d *timedDisk) OpenFile(name string, flag int) (ulog.File, error) {
	file, err := d.FS.OpenFile(name, flag)
	return timedFile{file, d}, err
}

func (timedFile) Allocate(int64) error                      { return nil }
func (timedFile) WriteAt(data []byte, _ int64) (int, error) { return len(data), nil }

func (f timedFile) Sync() error {
	time.Sleep(f.disk.delay)
	return nil
}

// onTimedDisk runs a subtest on a disk that has been fast and busy so far.
func onTimedDisk(t *testing.T, name string, test func(*timedDisk)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			disk := &timedDisk{FS: faultfs.New(), t: t}
			options := ulog.Options{FS: disk, SegmentBytes: 1 << 30}
			log, _, err := ulog.Open(crashDir, ulog.Position{}, ulog.Place{}, options, nil)
			if err != nil {
				t.Fatal(err)
			}
			defer log.Close()

			disk.log = log
			disk.commitFor(15*time.Second, 5*time.Millisecond)
			test(disk)
		})
	})
}

func (d *timedDisk) commit(body []byte, syncTime time.Duration) {
	d.delay = syncTime
	d.log.Stage([]byte("head"), body, 0)
	if err := d.log.Write(d.log.Take(), true); err != nil {
		d.t.Fatal(err)
	}
}

func (d *timedDisk) commitFor(period, syncTime time.Duration) {
	for range period / syncTime {
		d.commit(nil, syncTime)
	}
}

func (d *timedDisk) wantSlowSync(after string, want time.Duration) {
	d.t.Helper()
	if got := d.log.SlowSync(); (got - want).Abs() > want/10 {
		d.t.Fatalf("SlowSync is %v after %s, want about %v", got, after, want)
	}
}

func TestSlowSyncBeginsAndEnds(t *testing.T) {
	for delay, within := range map[time.Duration]time.Duration{
		100 * time.Millisecond:  10 * time.Second,
		time.Second:             5 * time.Second,
		2500 * time.Millisecond: 10 * time.Second,
	} {
		onTimedDisk(t, delay.String(), func(disk *timedDisk) {
			disk.commitFor(within, delay)
			disk.wantSlowSync(within.String(), delay)
			disk.commitFor(5*time.Second, 5*time.Millisecond)
			disk.wantSlowSync("5s of fast syncs", 0)

			for range 10 {
				time.Sleep(time.Minute)
				disk.commit(nil, delay)
			}
			disk.wantSlowSync("ten rare syncs", delay)

			time.Sleep(31 * time.Second)
			disk.wantSlowSync("31s without a sync", 0)
			disk.commit(nil, time.Millisecond)
			disk.wantSlowSync("a fast sync on the idle log", 0)
		})
	}
}

func TestSlowSyncIgnoresHealthyDisks(t *testing.T) {
	largeJob := make([]byte, 64<<20)
	for name, load := range map[string]func(*timedDisk){
		"a loaded volume with outliers": func(disk *timedDisk) {
			disk.commitFor(600*time.Millisecond, 30*time.Millisecond)
			disk.commit(nil, 500*time.Millisecond)
		},
		"single stalls": func(disk *timedDisk) {
			disk.commitFor(3*time.Second, 20*time.Millisecond)
			disk.commit(nil, time.Minute)
		},
		"large jobs, and small ones behind their checkpoints": func(disk *timedDisk) {
			disk.commit(largeJob, time.Second)
			disk.commitFor(3*time.Second, 500*time.Millisecond)
		},
		"each sync behind 8 MiB of a backup, at 125 MiB per second": func(disk *timedDisk) {
			disk.commitFor(time.Second, 70*time.Millisecond)
		},
	} {
		onTimedDisk(t, name, func(disk *timedDisk) {
			for range 30 {
				load(disk)
				disk.wantSlowSync(name, 0)
			}
		})
	}
}
