package history_test

import (
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"math"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/admin/history"
)

// TestRestart restarts the server, which is away for 10 minutes.
func TestRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := t.TempDir() + "/history"
		f := &fake{}
		q := f.queue("jobs")
		f.live = func() { q.TotalItems = int64(time.Now().Unix()) }
		q.Ready, q.Working = 4, 2
		r := open(t, path)
		during(t, r, f, 20*time.Minute)
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10*time.Minute - time.Second) // during took a second more
		r = open(t, path)
		q.Ready = 6
		during(t, r, f, 10*time.Minute)
		s := r.Series("jobs", history.Hour)
		for i, got := range s.Values["ready"] {
			want := 4.0
			switch at := s.From.Add(time.Duration(i) * s.Step).Sub(s.From.Add(120 * s.Step)); {
			case at < -40*time.Minute, at >= -20*time.Minute && at < -10*time.Minute:
				want = math.NaN()
			case at >= -10*time.Minute:
				want = 6
			}
			if !near(got, want) {
				t.Errorf("ready, point %d: got %v, want %v", i, got, want)
			}
			if in := s.Values["in"][i]; !math.IsNaN(want) && !near(in, 1) {
				t.Errorf("in, point %d: got %v, want 1", i, in)
			}
		}
		want := slices.Concat(slices.Repeat([]int64{0}, 13), slices.Repeat([]int64{4}, 20), slices.Repeat([]int64{6}, 7))
		if got := r.Recent("jobs"); !slices.Equal(got.Ready, want) || got.In != 1 {
			t.Errorf("got %+v, want ready %v", got, want)
		}
	})
}

// TestDamage changes the file. What is whole stays.
func TestDamage(t *testing.T) {
	names, marks, slots := history.Places[0], history.Places[1], history.Places[2]
	put := func(at int64, text string) func(f *os.File) error {
		return func(f *os.File) error { _, err := f.WriteAt([]byte(text), at); return err }
	}
	for _, tt := range []struct {
		name                   string
		corruption             func(f *os.File) error
		queue, mark, hour, day bool // what is left
		renamed                bool
	}{
		{"none", func(*os.File) error { return nil }, true, true, true, true, false},
		{"another file", put(0, "#!/bin/sh"), false, false, false, false, true},
		{"a shorter one", func(f *os.File) error { return f.Truncate(5) }, false, false, false, false, true},
		{"empty", func(f *os.File) error { return f.Truncate(0) }, false, false, false, false, false},
		{"cut in the marks", func(f *os.File) error { return f.Truncate(marks + 20) }, false, false, false, false, false},
		{"torn name", put(names+9, "x"), false, true, true, true, false},
		{"torn mark", put(marks+30, "x"), true, false, true, true, false},
		{"torn step", put(slots+30, "xxxx"), true, true, false, true, false},
		{"much too long step", put(slots+4, "\xff\xff\xff\xff"), true, true, false, true, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			path := t.TempDir() + "/history"
			r := open(t, path)
			f := &fake{}
			f.queue("jobs").Ready = 1
			now := time.Now().Truncate(time.Hour) // the hour's first place
			history.Sample(r, f, now, 0)
			if _, err := r.Mark("deploy", ""); err != nil {
				t.Fatal(err)
			}
			if err := r.Close(); err != nil {
				t.Fatal(err)
			}
			file, err := os.OpenFile(path, os.O_RDWR, 0)
			if err != nil {
				t.Fatal(err)
			}
			if err := errors.Join(tt.corruption(file), file.Close()); err != nil {
				t.Fatal(err)
			}
			r = open(t, path)
			known := func(s history.Series) bool { return slices.Contains(s.Values["ready"], 1) }
			for what, got := range map[string][2]bool{
				"queue": {known(r.Series("jobs", history.Week)), tt.queue},
				"mark":  {len(r.Marks()) == 1, tt.mark},
				"hour":  {known(r.TotalSeries(history.Hour)), tt.hour},
				"day":   {known(r.TotalSeries(history.Day)), tt.day},
			} {
				if got[0] != got[1] {
					t.Errorf("%s is there: %v, want %v", what, got[0], got[1])
				}
			}
			if _, err := os.Stat(path + ".damaged"); (err == nil) != tt.renamed {
				t.Errorf("the old file: %v, want it renamed: %v", err, tt.renamed)
			}
		})
	}
}

// Reading a named pipe at an offset fails with an error number, although no disk has failed.
func TestPipeIsMovedAside(t *testing.T) {
	path := t.TempDir() + "/history"
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}

	open(t, path)
	if _, err := os.Stat(path + ".damaged"); err != nil {
		t.Error(err)
	}
}

func TestNoFile(t *testing.T) {
	r, err := history.Open(t.TempDir()+"/missing/history", slog.New(slog.DiscardHandler))
	if err == nil || !strings.Contains(err.Error(), "memory only") {
		t.Errorf("Open in a missing directory: got %v, want an error that says memory only", err)
	}
	f := &fake{}
	f.queue("jobs").Ready = 1
	history.Sample(r, f, time.Now(), 0)
	if r.Recent("jobs").Ready == nil {
		t.Error("nothing is recorded")
	}
	if err := errors.Join(r.Close(), r.Close()); err != nil {
		t.Error(err)
	}
}

// disk is a file that hangs until free is closed, and then fails for some writes.
type disk struct {
	*os.File
	free  chan struct{}
	fails int
}

func (d *disk) WriteAt(b []byte, at int64) (int, error) {
	<-d.free
	if d.fails--; d.fails >= 0 {
		return 0, syscall.ENOSPC
	}
	return d.File.WriteAt(b, at)
}

// TestDisk has a disk that hangs, and then is full for a time.
func TestDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := t.TempDir() + "/history"
		file, err := os.Create(path)
		if err != nil {
			t.Fatal(err)
		}
		d := &disk{File: file, free: make(chan struct{}), fails: 3}
		var log strings.Builder
		r := history.New(d, slog.New(slog.NewTextHandler(&log, nil)))
		f := &fake{}
		f.queue("jobs").Ready = 1
		during(t, r, f, 10*time.Minute)
		if got := r.Series("jobs", history.Hour).Values["ready"][100:]; slices.ContainsFunc(got, math.IsNaN) {
			t.Errorf("while the disk hangs: got %v", got)
		}
		close(d.free)
		during(t, r, f, 10*time.Minute)
		if err := r.Close(); err != nil {
			t.Error(err)
		}
		if n := strings.Count(log.String(), "level="); n != 1 {
			t.Errorf("%d lines in the log, want 1:\n%s", n, &log)
		}
		if got := open(t, path).Series("jobs", history.Hour).Values["ready"][80:119]; slices.ContainsFunc(got, math.IsNaN) {
			t.Errorf("after a restart: got %v", got)
		}
	})
}

func TestCloseWithoutDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file, err := os.Create(t.TempDir() + "/history")
		if err != nil {
			t.Fatal(err)
		}
		d := &disk{File: file, free: make(chan struct{})}
		r := history.New(d, slog.New(slog.DiscardHandler))
		begin := time.Now()
		if err := r.Close(); err == nil || time.Since(begin) != 5*time.Second {
			t.Errorf("got %v after %v, want an error after 5 seconds", err, time.Since(begin))
		}
		close(d.free)
		synctest.Wait()
	})
}

// TestReaders reads while samples are taken.
func TestReaders(t *testing.T) {
	r := open(t, t.TempDir()+"/history")
	var wg sync.WaitGroup
	stop := make(chan struct{})
	for range 3 {
		wg.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				r.Series("b", history.Week)
				r.TotalSeries(history.Hour)
				r.Recent("c")
				r.Total()
				if _, err := r.Mark("now", ""); err != nil {
					t.Error(err)
				}
				r.Marks()
			}
		})
	}
	f := &fake{}
	now := time.Now()
	for i := range 300 {
		for _, name := range []string{"a", "b", "c", "d"}[i%4:] {
			f.queue(name).TotalItems++
		}
		delete(f.queues, []string{"a", "b", "c"}[i%3])
		now = now.Add(time.Minute)
		history.Sample(r, f, now, time.Minute)
	}
	close(stop)
	wg.Wait()
}

// frames is a file with a frame in each of history.Places.
type frames [][]byte

func (f frames) ReadAt(b []byte, at int64) (int, error) {
	for i, place := range history.Places {
		if n := at - place; n >= 0 && n < int64(len(f[i])) {
			if n := copy(b, f[i][n:]); n == len(b) {
				return n, nil
			}
		}
	}
	return 0, io.EOF
}

func (frames) WriteAt(b []byte, _ int64) (int, error) { return len(b), nil }
func (frames) Close() error                           { return nil }

// FuzzFile reads frames whose sums hold, with anything in them, and goes on with them.
func FuzzFile(f *testing.F) {
	step := binary.LittleEndian.AppendUint64(nil, uint64(time.Now().Unix()/3600*120))
	f.Add([]byte("jobs"), []byte(`{"Number":400,"At":"2026-03-01T12:00:00Z","Text":"x"}`), append(step, make([]byte, 4+3*44)...))
	f.Add([]byte{}, []byte(`{"Number":-200}`), make([]byte, 12))
	f.Fuzz(func(t *testing.T, name, mark, slot []byte) {
		r := history.New(frames{history.Frame(name), history.Frame(mark), history.Frame(slot)}, slog.New(slog.DiscardHandler))
		defer r.Close()
		store := &fake{}
		store.queue("jobs").Ready = 1
		history.Sample(r, store, time.Now().Truncate(time.Hour), 0)
		if _, err := r.Mark("now", ""); err != nil {
			t.Error(err)
		}
		if got := r.Series("jobs", history.Hour).Values["ready"]; got[119] < 1 {
			t.Errorf("the hour's ready counts are %v, want at least 1 at point 119", got)
		}
		r.Recent(string(name))
	})
}

// flakyFile fails the first read at each of history.Places.
type flakyFile struct {
	*os.File
	failed map[int64]bool
}

func (f flakyFile) ReadAt(b []byte, at int64) (int, error) {
	if !f.failed[at] && slices.Contains(history.Places, at) {
		f.failed[at] = true
		return 0, syscall.EIO
	}
	return f.File.ReadAt(b, at)
}

func TestFailedReadIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := t.TempDir() + "/history"
		source := &fake{}
		source.queue("jobs").Ready = 4
		first := open(t, path)
		during(t, first, source, 5*time.Minute)
		if err := first.Close(); err != nil {
			t.Fatal(err)
		}

		file, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		second := history.New(flakyFile{File: file, failed: make(map[int64]bool)}, slog.New(slog.DiscardHandler))
		defer second.Close()

		if ready := second.Series("jobs", history.Hour).Values["ready"]; !slices.Contains(ready, 4) {
			t.Errorf("got the points %v, want some with 4 ready messages", ready)
		}
	})
}
