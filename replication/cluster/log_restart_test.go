package cluster

import (
	"log/slog"
	"testing"

	"github.com/hashicorp/raft"

	"qserver/storage/ulog"
)

// A node that restarts before each snapshot is due must still take them, or its log would never be compacted.
func TestLogGrowthCountsAcrossRestarts(t *testing.T) {
	const snapshot, never = 3, 1 << 30
	dir, data := t.TempDir(), testRun(make([]byte, 100), 1)
	o := logOptions{fs: ulog.OS{}, keepBytes: 1 << 20, log: slog.New(slog.DiscardHandler), leads: func() bool { return false }}

	for i, want := range []bool{false, true, true, false, true} {
		index := uint64(i + 1)
		l, err := openEntryLog(dir, o)
		if err != nil {
			t.Fatal(err)
		}
		if index > snapshot {
			l.rebaseOnSnapshot(snapshot, 1)
		}
		if err := l.StoreLog(&raft.Log{Index: index, Term: 1, Type: raft.LogCommand, Data: data}); err != nil {
			t.Fatal(err)
		}

		byBytes, byCount := l.hasGrownBy(2*int64(len(data)), never), l.hasGrownBy(never, 2)
		if byBytes != want || byCount != want {
			t.Errorf("after entry %d, a snapshot is due by bytes: %v, by count: %v; want %v", index, byBytes, byCount, want)
		}
		if err := l.close(); err != nil {
			t.Fatal(err)
		}
	}
}
