package storage_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/offline"
)

func TestRestartKeepsOrderAndReserved(t *testing.T) {
	for _, checkpointed := range []bool{false, true} {
		t.Run(fmt.Sprintf("checkpointed=%v", checkpointed), func(t *testing.T) {
			dir, o := t.TempDir(), storage.Options{Window: 64}
			s := open(t, dir, o)
			c := s.NewSession()
			for i := range 1000 {
				put(t, c, "q", fmt.Sprintf("m%d", i))
			}
			if checkpointed {
				if err := s.Checkpoint(context.Background()); err != nil {
					t.Fatal(err)
				}
			}
			for i := range 100 {
				if got, _ := get(t, c, "q"); got != fmt.Sprintf("m%d", i) {
					t.Fatalf("get %d: got %q, want m%d", i, got, i)
				}
				if i%2 == 0 {
					ack(t, c, "q")
				}
				if i%2 == 1 {
					if err := c.Release([]byte("q"), storage.Pick{}, time.Hour); err != nil {
						t.Fatal(err)
					}
				}
			}
			get(t, c, "q")
			wantCounts(t, s, "q", 950, 899, 1)
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			s = open(t, dir, o)
			wantCounts(t, s, "q", 950, 900, 0)
			c = s.NewSession()
			for i := range 900 {
				if got, ok := get(t, c, "q"); got != fmt.Sprintf("m%d", 100+i) {
					t.Fatalf("get %d: got %q, %v, want m%d", i, got, ok, 100+i)
				}
				ack(t, c, "q")
			}
			wantCounts(t, s, "q", 50, 0, 0)
			c.Close()
		})
	}
}

// The process is killed while workers hold messages.
func TestKilledWhileHeld(t *testing.T) {
	for _, checkpointed := range []bool{false, true} {
		dir := t.TempDir()
		s := open(t, dir, storage.Options{})
		putMany(t, s, "q", 100, 10)
		if checkpointed {
			if err := s.Checkpoint(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		for range 10 {
			c := s.NewSession()
			for range 10 {
				reserve(t, c, storage.ReserveOptions{Lease: time.Hour})
			}
		}
		if err := storage.Abandon(s); err != nil {
			t.Fatal(err)
		}
		s = open(t, dir, storage.Options{})
		wantCounts(t, s, "q", 100, 100, 0)
		wantInOrder(t, drain(t, s, "q"), 100)
	}
}

// A crash right after the start leaves files that are empty or half written.
func TestEmptyFilesAfterCrash(t *testing.T) {
	for _, size := range []int64{0, 1, 100, 4095, 4096, 4100} {
		for _, file := range []string{"log", "log.tmp"} {
			t.Run(fmt.Sprintf("%s of %d bytes", file, size), func(t *testing.T) {
				dir := t.TempDir()
				s := open(t, dir, storage.Options{SegmentBytes: 64 << 10})
				putMany(t, s, "q", 10, 10)
				if err := s.Close(); err != nil {
					t.Fatal(err)
				}
				segs := segments(t, dir)
				last := segs[len(segs)-1]
				var n uint64
				fmt.Sscanf(filepath.Base(last), "%x", &n)
				name := filepath.Join(dir, "ulog", fmt.Sprintf("%016x.ulog", n+1))
				if file == "log.tmp" {
					name += ".tmp"
				}
				b, err := os.ReadFile(last)
				if err != nil {
					t.Fatal(err)
				}
				if size == 4096 || size == 4100 {
					clear(b) // a whole header under another name is another matter
				}
				if err := os.WriteFile(name, b[:size], 0o600); err != nil {
					t.Fatal(err)
				}
				s = open(t, dir, storage.Options{SegmentBytes: 64 << 10})
				c := s.NewSession()
				put(t, c, "q", "m10 ")
				c.Close()
				wantInOrder(t, drain(t, s, "q"), 11)
				for _, name := range segments(t, dir) {
					if fi, err := os.Stat(name); err != nil || fi.Size() < 4096 {
						t.Errorf("left behind: %s, %d bytes", name, fi.Size())
					}
				}
				if tmp, _ := filepath.Glob(filepath.Join(dir, "ulog", "*.tmp")); len(tmp) > 0 {
					t.Errorf("left behind: %s", tmp)
				}
			})
		}
	}
}

// A missing or doubled file of the log is refused at once, and told by name.
func TestMissingSegment(t *testing.T) { testMissingSegment(t) }

func BenchmarkTargetMissingSegment(b *testing.B) {
	for b.Loop() {
		testMissingSegment(b)
	}
}

func testMissingSegment(t testing.TB) {
	f := newSound(t, false)
	segs := segments(t, f.dir)
	if len(segs) < 4 {
		t.Fatalf("only %d segments", len(segs))
	}
	for i := range segs {
		for _, how := range []string{"removed", "copied over the next", "moved aside"} {
			dir := filepath.Join(t.TempDir(), "data")
			f.copyTo(t, dir)
			name := segments(t, dir)[i]
			var err error
			switch {
			case how == "removed":
				err = os.Remove(name)
			case how == "moved aside":
				err = os.Rename(name, name+".aside")
			case i+1 < len(segs):
				var b []byte
				if b, err = os.ReadFile(name); err == nil {
					err = os.WriteFile(segments(t, dir)[i+1], b, 0o600)
				}
			default:
				continue
			}
			if err != nil {
				t.Fatal(err)
			}
			began := time.Now()
			s, err := storage.OpenPassive(dir, storage.Options{SegmentBytes: 64 << 10, MinFreeDisk: 1})
			testmode.Target(t, "opening the store", time.Since(began), 5*time.Second)
			if err == nil {
				live, err := takeAll(s)
				// Whether there ever was a segment behind the end of the one before, nobody can know.
				if err != nil || len(live) != len(f.live) && i < len(segs)-1 {
					t.Errorf("segment %d %s: served %d messages of %d, %v", i, how, len(live), len(f.live), err)
				}
				storage.Abandon(s)
				continue
			}
			if !errors.Is(err, storage.ErrCorrupt) || !strings.Contains(err.Error(), ".ulog") {
				t.Errorf("segment %d %s: %v", i, how, err)
			}
			if _, err := offline.Repair(dir, false, nil, nil); err != nil {
				t.Errorf("segment %d %s: Repair: %v", i, how, err)
				continue
			}
			s, err = storage.OpenPassive(dir, storage.Options{SegmentBytes: 64 << 10, MinFreeDisk: 1})
			if err != nil {
				t.Errorf("segment %d %s: after Repair: %v", i, how, err)
				continue
			}
			live, err := takeAll(s)
			if n := s.Stats().Items; err != nil || n != int64(len(live)) || n < int64(len(f.inTree)) {
				t.Errorf("segment %d %s: after Repair %d counted, %d can be had, %d were in the tree, %v", i, how, n, len(live), len(f.inTree), err)
			}
			storage.Abandon(s)
		}
	}
}

// A folder whose tree is gone is not an empty one.
func TestMissingTree(t *testing.T) {
	f := newSound(t, false)
	if err := os.Remove(filepath.Join(f.dir, "tree")); err != nil {
		t.Fatal(err)
	}
	s, err := storage.Open(f.dir, storage.Options{SegmentBytes: 64 << 10, MinFreeDisk: 1})
	if err == nil {
		n := s.Stats().Items
		s.Close()
		t.Fatalf("opened with %d messages", n)
	}
	if !errors.Is(err, storage.ErrCorrupt) {
		t.Errorf("got %v, want %v", err, storage.ErrCorrupt)
	}
}

// A folder that has lost its log is corrupt: what was in the log is missing in the tree.
func TestTreeWithoutItsLogIsRefused(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, storage.Options{})
	putMany(t, s, "q", 500, 100)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(filepath.Join(dir, "ulog")); err != nil {
		t.Fatal(err)
	}
	if _, err := storage.Open(dir, storage.Options{}); !errors.Is(err, storage.ErrCorrupt) {
		t.Errorf("got %v, want %v", err, storage.ErrCorrupt)
	}
}
