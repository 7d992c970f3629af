package maintenance

import (
	"bytes"
	"hash/crc32"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/golden"
	"qserver/storage/datadir"
	"qserver/storage/offline"
	"qserver/storage/queue"
	"qserver/storage/settings"
	"qserver/storage/ulog"
)

// divergedFile makes a file as qserver rejoin does, with the records that fill writes. Queue 1 is mail, and 2 is again.
func divergedFile(t *testing.T, fill func(write func(op queue.Op, body string) (lsn uint64))) string {
	t.Helper()
	dir := t.TempDir()
	l, _, err := ulog.Open(datadir.LogPath(dir), ulog.Position{}, ulog.Place{}, ulog.Options{}, nil)
	if err != nil {
		t.Fatal(err)
	}
	write := func(op queue.Op, body string) uint64 {
		pos, _ := l.Stage(queue.AppendHead(nil, &op), []byte(body), crc32.Checksum([]byte(body), crc32.MakeTable(crc32.Castagnoli)))
		return pos.LSN
	}
	fill(write)
	end := l.Staged()
	if err := l.Write(l.Take(), true); err != nil {
		t.Fatal(err)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(datadir.TreePath(dir), nil, 0o600); err != nil { // a data folder has one
		t.Fatal(err)
	}
	path := filepath.Join(dir, "own-records")
	if err := offline.ExportDiverged(dir, path, [16]byte{}, 0, end, map[uint32]string{1: "mail", 2: "again"}); err != nil {
		t.Fatal(err)
	}
	return path
}

// deadLettersFile has records of dead letters, settings and schedules.
func deadLettersFile(t *testing.T) string { return divergedFile(t, writeDeadLetters) }

func writeDeadLetters(write func(queue.Op, string) uint64) {
	const at = 1_700_000_000_000
	enqueue := func(id uint64, body string) {
		write(queue.Op{Kind: queue.KindEnqueue, Queue: 1, ID: id, Pri: 1024, Enqueued: at, More: &queue.Fields{Trace: []byte("t1")}}, body)
	}
	bury := func(id uint64) uint64 {
		return write(queue.Op{Kind: queue.KindBury, Queue: 1, ID: id, Pri: 1024, Size: 1, Count: 3,
			More: &queue.Fields{Error: []byte("no route to host\nmore"), ErrorClass: 5, ErrorClassText: []byte("no route to host")}}, "")
	}
	redrive := func(id, died uint64, to uint32, body string) {
		write(queue.Op{Kind: queue.KindRedrive, Queue: to, From: 1, ID: id, Pri: 1024, Enqueued: at, DiedAt: died, More: &queue.Fields{Stamp: 90}}, body)
	}
	write(queue.Op{Kind: queue.KindCreate, Queue: 1, Name: []byte("mail")}, "")
	write(queue.Op{Kind: queue.KindCreate, Queue: 2, Name: []byte("again")}, "")
	for id := range uint64(6) {
		enqueue(id+1, "enqueued")
	}
	bury(1)
	redrive(2, bury(2), 2, "redriven")
	redrive(3, bury(3), 1, "redriven and purged")
	write(queue.Op{Kind: queue.KindDiscard, Reason: queue.Deleted, Queue: 1, ID: 4, DiedAt: bury(4), ErrorClass: 5}, "")
	five := bury(5)
	write(queue.Op{Kind: queue.KindPurge, Queue: 1, ID: 99}, "")
	redrive(5, five, 1, "redriven after the purge")
	v := settings.Values{Has: settings.HasMaxDeliveries | settings.HasPause, MaxDeliveries: 3}
	write(queue.Op{Kind: queue.KindSettings, Prefix: true, Name: []byte("ma"), Value: settings.Append(nil, &v)}, "")
	write(queue.Op{Kind: queue.KindSettings, Name: []byte("mail")}, "")
	write(queue.Op{Kind: queue.KindRecurringJob, Name: []byte("report"), Value: queue.AppendRecurringJob(nil, &queue.RecurringJob{Queue: "mail", Line: "@daily"})}, "")
	write(queue.Op{Kind: queue.KindRecurringJob, Name: []byte("report")}, "")
}

func TestUlogOutputOfDeadLetters(t *testing.T) {
	path := deadLettersFile(t)
	for file, args := range map[string][]string{"ulog-dead.txt": {path}, "ulog-dead.json": {"-json", path}} {
		var out bytes.Buffer
		if err := runUlog(t.Context(), args, nil, &out, io.Discard); err != nil {
			t.Fatal(err)
		}
		golden.Equal(t, file, chainJSON.ReplaceAll(out.Bytes(), []byte(`"chain":SUM`)))
	}
}

// A dead letter is put back. One that came back from the dead letters is put back where it came back.
func TestPutDeadLetters(t *testing.T) {
	l, err := findLeftovers(deadLettersFile(t))
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	_, shared, err := l.each(0, func(m *leftover) error {
		got = append(got, m.queue+": "+string(m.body))
		return nil
	})
	if want := "mail: enqueued, again: redriven, mail: redriven after the purge"; strings.Join(got, ", ") != want || shared != 0 || err != nil {
		t.Errorf("got %q, %d shared, %v, want %q", got, shared, err, want)
	}
}

func TestPutDeadLettersHaveNoDelayOrTTL(t *testing.T) {
	const past, future = 1_700_000_001_000, 9_000_000_000_000
	l, err := findLeftovers(divergedFile(t, func(write func(queue.Op, string) uint64) {
		write(queue.Op{Kind: queue.KindCreate, Queue: 1, Name: []byte("mail")}, "")
		for i, expire := range []int64{past, future, past, future} {
			id := uint64(i + 1)
			write(queue.Op{Kind: queue.KindEnqueue, Queue: 1, ID: id, Pri: 1024, Enqueued: past - 1000, Due: expire - 1, Expire: expire}, "x")
			if id <= 2 {
				write(queue.Op{Kind: queue.KindBury, Queue: 1, ID: id, Pri: 1024, Size: 1, More: &queue.Fields{Error: []byte("e")}}, "")
			}
		}
	}))
	if err != nil {
		t.Fatal(err)
	}
	got := make(map[uint64]int64)
	expired, _, err := l.each(0, func(m *leftover) error {
		got[m.op.ID] = max(m.op.Due, m.op.Expire)
		return nil
	})
	if want := map[uint64]int64{1: 0, 2: 0, 4: future}; !maps.Equal(got, want) || expired != 1 || err != nil {
		t.Errorf("got the latest times %v, %d expired, %v; want %v and 1", got, expired, err, want)
	}
}

// The server refuses a job that expires before it is due, which would stop the replay.
func TestPutSendsNoDelayBeyondTTL(t *testing.T) {
	const due = 9_000_000_000_000
	l, err := findLeftovers(divergedFile(t, func(write func(queue.Op, string) uint64) {
		write(queue.Op{Kind: queue.KindEnqueue, Queue: 1, ID: 1, Due: due, Expire: due - 1}, "x")
		write(queue.Op{Kind: queue.KindEnqueue, Queue: 1, ID: 2, Due: due, Expire: due + 1}, "x")
		write(queue.Op{Kind: queue.KindEnqueue, Queue: 1, ID: 3, Due: due}, "x")
	}))
	if err != nil {
		t.Fatal(err)
	}
	got := make(map[uint64]int64)
	expired, _, err := l.each(0, func(m *leftover) error {
		got[m.op.ID] = m.exptime()
		return nil
	})
	if want := map[uint64]int64{2: due/1000 + 2, 3: 0}; !maps.Equal(got, want) || expired != 1 || err != nil {
		t.Errorf("got the expiry times %v, %d expired, %v; want %v and 1", got, expired, err, want)
	}
}

func TestPutFollowsChangedDelays(t *testing.T) {
	const later = 9_000_000_000_000
	const moved, kicked, retried, holding = 1, 2, 3, 4
	l, err := findLeftovers(divergedFile(t, func(write func(queue.Op, string) uint64) {
		for i, due := range []int64{later, later, 0, 0} {
			write(queue.Op{Kind: queue.KindEnqueue, Queue: 1, ID: uint64(i + 1), Due: due}, "x")
		}
		write(queue.Op{Kind: queue.KindRedrive, Queue: 2, From: 1, ID: moved, Due: later, More: &queue.Fields{Stamp: 90}}, "x")
		write(queue.Op{Kind: queue.KindRelease, Queue: 2, ID: moved, NewDue: later}, "")
		write(queue.Op{Kind: queue.KindRelease, Queue: 1, ID: kicked, Due: later}, "")
		write(queue.Op{Kind: queue.KindRelease, Queue: 1, ID: retried, Count: 1, NewDue: later}, "")
		write(queue.Op{Kind: queue.KindRelease, Queue: 1, ID: holding, NewDue: later, GroupHash: 7, More: &queue.Fields{Holds: true}}, "")
	}))
	if err != nil {
		t.Fatal(err)
	}
	got := make(map[uint64]int64)
	_, _, err = l.each(0, func(m *leftover) error {
		got[m.op.ID] = m.op.Due
		return nil
	})
	if want := map[uint64]int64{moved: later, kicked: 0, retried: 0, holding: 0}; !maps.Equal(got, want) || err != nil {
		t.Errorf("got the due times %v, %v; want %v", got, err, want)
	}
}
