package replication_test

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/testdisk"
	"qserver/e2e/support/testmode"
	"qserver/storage"
)

// TestSlaveOnSmallDisk: log and tree of a slave share a disk that gets full, by records or by the first copy. It says so, its log and
// what it had are whole, and it goes on by itself when there is room.
func TestSlaveOnSmallDisk(t *testing.T) {
	o := quick()
	o.SegmentBytes, o.MinFreeDisk = 1<<20, 1<<20
	messages := testmode.Size(25000, 2500)
	for name, before := range map[string]int{"records": 0, "copy": messages} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			disk, grow := testdisk.Small(t, 16<<20)
			m := newNode(t, 1, o).lead()
			body := strings.Repeat("x", 25_000_000/messages)
			fill := func(n int) {
				c := m.store.NewSession()
				defer c.Close()
				for i := range n {
					if _, err := c.Enqueue([]byte("q"), storage.PutRequest{Body: fmt.Appendf(nil, "%d %s", i, body), Priority: storage.DefaultPriority}); err != nil {
						t.Fatal(err)
					}
				}
				if err := c.Commit(); err != nil {
					t.Fatal(err)
				}
			}
			fill(100 + before)
			if err := m.store.Checkpoint(t.Context()); err != nil {
				t.Fatal(err)
			}
			s := newNode(t, 2, o)
			s.dir = filepath.Join(disk, "data")
			s.follow(pipe(m))
			if before == 0 {
				caughtUp(t, m, s)
				fill(messages)
			}
			waitFor(t, "the slave says that its disk is full", func() bool {
				text := s.slave().Status().Error
				return strings.Contains(text, "no space left on device") || strings.Contains(text, storage.ErrDiskFull.Error())
			})
			if err := s.current().Err(); err != nil {
				t.Fatalf("its log has failed: %v", err)
			}
			if n := s.current().Stats().Items; before == 0 && n < 100 || before > 0 && n != 0 {
				t.Errorf("it has %d messages", n)
			}
			grow(128 << 20)
			caughtUp(t, m, s)
			s.promote()
			if got, want := bodies(t, s.store, "q"), bodies(t, m.store, "q"); !slices.Equal(got, want) {
				t.Errorf("the slave gives %d messages, the master %d, or others", len(got), len(want))
			}
		})
	}
}
