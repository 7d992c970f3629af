package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/testmode"
	"qserver/storage/datadir"
	"qserver/storage/replica"
	"qserver/storage/ulog"
)

var _ = testmode.SeedFlag("log.seed")

const logDir = "/data/cluster/log"

// logState is what the log must have.
type logState struct {
	entries    []raft.Log // without gaps
	next       []raft.Log // that are being written, in the place of those with their indexes
	snapshot   raft.SnapshotMeta
	safe       uint64 // entries up to this index survive a crash
	releasable uint64 // entries up to this index may be missing
}

func (s *logState) last() uint64 {
	if n := len(s.entries); n > 0 {
		return s.entries[n-1].Index
	}
	return s.snapshot.Index
}

// splice is what a log has once next was written behind entries, or in their place.
func splice(entries, next []raft.Log) []raft.Log {
	if len(entries) == 0 || next[0].Index < entries[0].Index || next[0].Index > entries[len(entries)-1].Index+1 {
		return next
	}
	n := next[0].Index - entries[0].Index
	return append(entries[:n:n], next...)
}

// check compares a log with the state. A log that a crash has left may lack what was not safe, and have a part of what was being written.
func (s *logState) check(l *entryLog, crashed bool) error {
	first, _ := l.FirstIndex()
	last, _ := l.LastIndex()
	switch want := s.last(); {
	case last == 0 && max(s.safe, s.snapshot.Index) == s.snapshot.Index && (crashed || len(s.entries) == 0):
		return nil
	case !crashed && last != want || last < s.safe:
		return fmt.Errorf("the last entry is %d, want %d, safe are %d", last, want, s.safe)
	case first > max(s.releasable, s.snapshot.Index)+1:
		return fmt.Errorf("the first entry is %d, but raft needs those behind %d", first, s.releasable)
	}
	wants := [][]raft.Log{s.entries}
	if crashed && len(s.next) > 0 {
		wants = append(wants, splice(s.entries, s.next))
	}
	var err error
	for _, want := range wants {
		if err = compare(l, first, last, want); err == nil {
			return nil
		}
	}
	return err
}

func compare(l *entryLog, first, last uint64, want []raft.Log) error {
	for i := first; i <= last; i++ {
		var got raft.Log
		if err := l.GetLog(i, &got); err != nil {
			return fmt.Errorf("entry %d: %w", i, err)
		}
		if len(want) == 0 || i < want[0].Index || i > want[len(want)-1].Index {
			return fmt.Errorf("entry %d of term %d was deleted", i, got.Term)
		}
		if w := want[i-want[0].Index]; got.Index != w.Index || got.Term != w.Term || got.Type != w.Type || !bytes.Equal(got.Data, w.Data) {
			return fmt.Errorf("entry %d: got term %d and %d bytes, want term %d and %d bytes", i, got.Term, len(got.Data), w.Term, len(w.Data))
		}
	}
	return nil
}

// logWorld uses a log as raft does.
type logWorld struct {
	fs      *faultfs.FS
	log     *entryLog
	rng     *rand.Rand
	leads   bool
	term    uint64
	now     logState
	moments []logMoment
}

// logMoment is what holds from an operation of the file system on.
type logMoment struct {
	op int
	logState
}

func (w *logWorld) open() (err error) {
	w.leads = false
	w.log, err = openEntryLog(logDir, logOptions{fs: w.fs, keepBytes: 32 << 10, cacheBytes: 1 << 10, log: slog.New(slog.DiscardHandler),
		leads: func() bool { return w.leads }})
	if err == nil && w.now.snapshot.Index > 0 {
		w.log.rebaseOnSnapshot(w.now.snapshot.Index, w.now.snapshot.Term)
	}
	return err
}

// note makes what is safe now hold from the next operation on.
func (w *logWorld) note() {
	if len(w.now.entries) > 0 && len(w.now.next) == 0 {
		w.now.safe = min(w.log.syncedIndex(), w.now.last())
	}
	w.moments = append(w.moments, logMoment{w.fs.Len(), w.now})
}

// store stores up to n entries from an index on.
func (w *logWorld) store(from uint64, n int, kind raft.LogType) error {
	logs := make([]*raft.Log, 1+w.rng.IntN(n))
	for i := range logs {
		data := make([]byte, w.rng.IntN(1500))
		if w.rng.IntN(20) == 0 {
			data = make([]byte, 17<<10)
		}
		for i := range data {
			data[i] = byte(w.rng.Uint32())
		}
		logs[i] = &raft.Log{Index: from + uint64(i), Term: w.term, Type: kind, Data: testRun(data, w.term)}
		w.now.next = append(w.now.next, *logs[i])
	}
	w.now.safe = min(w.now.safe, from-1)
	w.note()
	if err := w.log.StoreLogs(logs); err != nil {
		return err
	}
	w.now.entries, w.now.next = splice(w.now.entries, w.now.next), nil
	w.note()
	return nil
}

// step does one random thing that raft may do.
func (w *logWorld) step() error {
	s := &w.now
	switch k := w.rng.IntN(20); {
	case k < 11:
		return w.store(s.last()+1, 5, raft.LogCommand)
	case k < 13: // it is elected
		w.term++
		w.leads = true
		return w.store(s.last()+1, 1, raft.LogNoop)
	case k < 15 && s.last() > s.snapshot.Index: // another leader has other entries
		w.term++
		w.leads = false
		from := s.snapshot.Index + 1 + w.rng.Uint64N(s.last()-s.snapshot.Index)
		if err := w.log.DeleteRange(from, s.last()); err != nil {
			return err
		}
		if last, _ := w.log.LastIndex(); last >= from {
			return fmt.Errorf("after the entries from %d on were deleted the last one is %d", from, last)
		}
		return w.store(from, 5, raft.LogCommand)
	case k < 17 && s.safe > s.snapshot.Index: // its own snapshot
		s.snapshot.Index += 1 + w.rng.Uint64N(s.safe-s.snapshot.Index)
		s.snapshot.Term = s.entries[s.snapshot.Index-s.entries[0].Index].Term
		s.releasable = min(s.snapshot.Index, s.last()-1)
		w.note()
		if first, _ := w.log.FirstIndex(); first <= s.releasable {
			return w.log.DeleteRange(first, s.releasable)
		}
	case k == 17: // a copy arrives
		w.term++
		w.leads = false
		s.snapshot = raft.SnapshotMeta{Index: max(s.snapshot.Index+1, s.last()-min(s.last(), 3)+w.rng.Uint64N(20)), Term: w.term}
		s.entries, s.safe, s.releasable = nil, 0, s.snapshot.Index
		w.note()
		first, _ := w.log.FirstIndex()
		last, _ := w.log.LastIndex()
		if last > 0 {
			return w.log.DeleteRange(first, last)
		}
	case k == 18:
		if err := w.log.close(); err != nil {
			return err
		}
		return w.open()
	}
	return nil
}

func newLogWorld(t *testing.T, fs *faultfs.FS, seed uint64) *logWorld {
	t.Helper()
	w := &logWorld{fs: fs, rng: rand.New(rand.NewPCG(seed, 0)), term: 1}
	if err := w.open(); err != nil {
		t.Fatal(err)
	}
	return w
}

// TestLog uses a log as raft does and compares it with what it must have. Its files, and what it has in memory, are small, so much of both is given up.
func TestLog(t *testing.T) {
	seeds := uint64(20)
	if testmode.Reduced() {
		seeds = 4
	}
	first := testmode.Seed(t)
	for seed := first; seed < first+seeds; seed++ {
		w := newLogWorld(t, faultfs.New(), seed)
		for i := range 200 {
			err := w.step()
			if err == nil {
				err = w.now.check(w.log, false)
			}
			if err != nil {
				t.Fatalf("-log.seed=%d, step %d: %v", seed, i, err)
			}
		}
		if err := w.log.close(); err != nil {
			t.Error(err)
		}
	}
}

// TestLogCrash cuts the power at every operation that changes something on the disk. What was safe is there, and what was deleted is not. Then the log
// goes on, and the power is cut again.
func TestLogCrash(t *testing.T) {
	steps := 30
	if testmode.Reduced() {
		steps = 10
	}
	seed := testmode.Seed(t)
	w := newLogWorld(t, faultfs.New(), seed)
	for i := range steps {
		if err := w.step(); err != nil {
			t.Fatalf("step %d: %v", i, err)
		}
	}
	if err := w.log.close(); err != nil {
		t.Fatal(err)
	}
	for c := w.fs.Replay(); c.Next(); {
		for _, p := range faultfs.Policies() {
			if err := w.crash(c.Crash(p, seed), c.N(), seed); err != nil {
				t.Fatalf("policy %d, crash before operation %d: %v", p, c.N(), err)
			}
		}
	}
}

func (w *logWorld) crash(fs *faultfs.FS, op int, seed uint64) error {
	after := &logWorld{fs: fs, rng: rand.New(rand.NewPCG(seed, uint64(op))), term: w.term + 1}
	for _, m := range w.moments {
		if m.op > op {
			break
		}
		after.now = m.logState
	}
	if err := after.open(); err != nil {
		return err
	}
	if err := after.now.check(after.log, true); err != nil {
		return errors.Join(err, after.log.close())
	}
	// raft goes on behind the last entry.
	first, _ := after.log.FirstIndex()
	last, _ := after.log.LastIndex()
	after.now.entries, after.now.next = nil, nil
	for i := first; i <= last && last > 0; i++ {
		var e raft.Log
		if err := after.log.GetLog(i, &e); err != nil {
			return err
		}
		after.now.entries = append(after.now.entries, e)
	}
	err := after.store(after.now.last()+1, 3, raft.LogCommand)
	if err == nil {
		err = after.now.check(after.log, false)
	}
	if err = errors.Join(err, after.log.close()); err != nil {
		return fmt.Errorf("after the crash: %w", err)
	}
	again := &logWorld{fs: after.fs.Crash(faultfs.Dropped, seed), now: after.now}
	if err := again.open(); err != nil {
		return err
	}
	return errors.Join(again.now.check(again.log, false), again.log.close())
}

// TestLogSynced: a leader's entries count as safe only once they are on the disk, and a server that leads no longer waits for that before it tells that
// it has them.
func TestLogSynced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &slowDisk{FS: faultfs.New(), answer: make(chan struct{})}
		leads := false
		l := openTestLog(t, disk, &leads)
		defer l.close()
		store := func(index uint64, kind raft.LogType) {
			t.Helper()
			if err := l.StoreLog(&raft.Log{Index: index, Term: 1, Type: kind, Data: testRun(nil, 1)}); err != nil {
				t.Fatal(err)
			}
		}
		leads = true
		store(1, raft.LogNoop)
		disk.slow.Store(true)
		store(2, raft.LogCommand)
		store(3, raft.LogCommand)
		if got := l.syncedIndex(); got != 1 {
			t.Errorf("before the disk has answered: synced up to %d, want 1", got)
		}
		if err := l.GetLog(3, new(raft.Log)); err != nil {
			t.Errorf("the leader reads what the followers are to get: %v", err)
		}
		leads = false
		read, committed := make(chan error, 1), make(chan error, 1)
		go func() { read <- l.GetLog(3, new(raft.Log)) }()
		go func() { committed <- l.awaitSynced(3) }()
		synctest.Wait()
		if len(read)+len(committed) > 0 {
			t.Error("an entry counted as safe before the disk had answered")
		}
		disk.slow.Store(false)
		close(disk.answer)
		for _, c := range []chan error{read, committed} {
			if err := <-c; err != nil {
				t.Error(err)
			}
		}
		if got := l.syncedIndex(); got != 3 {
			t.Errorf("synced up to %d, want 3", got)
		}
		if err := l.awaitSynced(4); !errors.Is(err, raft.ErrLogNotFound) {
			t.Errorf("an entry that is not there: got %v, want %v", err, raft.ErrLogNotFound)
		}
	})
}

// TestLogSyncFails: nobody waits for ever for a disk that has failed, and nothing is taken any more.
func TestLogSyncFails(t *testing.T) {
	fs := faultfs.New()
	leads := true
	l := openTestLog(t, fs, &leads)
	defer l.close()
	fs.Inject(func(o faultfs.Op) error {
		if o.Kind == faultfs.Sync {
			return syscall.EIO
		}
		return nil
	})
	e := &raft.Log{Index: 1, Term: 1, Data: testRun(nil, 1)}
	if err := l.StoreLog(e); err != nil {
		t.Fatal(err)
	}
	if err := l.awaitSynced(1); !errors.Is(err, syscall.EIO) {
		t.Errorf("awaitSynced: got %v, want %v", err, syscall.EIO)
	}
	if got := l.syncedIndex(); got != 0 {
		t.Errorf("synced up to %d, want 0", got)
	}
	e.Index++
	if err := l.StoreLog(e); !errors.Is(err, syscall.EIO) {
		t.Errorf("StoreLog: got %v, want %v", err, syscall.EIO)
	}
}

// TestLogFull: on a full disk the log gives up what it keeps for followers, then refuses entries and stays as it is, and goes on when there is room.
func TestLogFull(t *testing.T) {
	fs := faultfs.New()
	leads := false
	l := openTestLog(t, fs, &leads)
	defer l.close()
	last := uint64(0)
	fill := func(until int) (err error) {
		for i := 0; i < until && err == nil; i++ {
			if err = l.StoreLog(&raft.Log{Index: last + 1, Term: 1, Data: testRun(make([]byte, 1000), 1)}); err == nil {
				last++
			}
		}
		return err
	}
	if err := fill(40); err != nil {
		t.Fatal(err)
	}
	if err := l.DeleteRange(1, 30); err != nil {
		t.Fatal(err)
	}
	if first, _ := l.FirstIndex(); first != 1 {
		t.Fatalf("the first entry is %d: nothing is kept for followers", first)
	}
	fs.SetSpace(0)
	if err := fill(1000); !errors.Is(err, errLogFull) {
		t.Fatalf("got %v, want %v", err, errLogFull)
	}
	first, _ := l.FirstIndex()
	if first != 31 {
		t.Errorf("the first entry is %d, want 31: what was kept for followers has to make room", first)
	}
	// A new leader has another entry in the place of the last but one. There is no room for it, so the old ones stay.
	for _, from := range []uint64{last - 1, first} {
		if err := l.DeleteRange(from, last); err != nil {
			t.Fatal(err)
		}
		if err := l.StoreLog(&raft.Log{Index: from, Term: 2, Data: testRun(make([]byte, 20<<10), 2)}); !errors.Is(err, errLogFull) {
			t.Fatalf("got %v, want %v", err, errLogFull)
		}
		var e raft.Log
		if err := l.GetLog(last, &e); err != nil || e.Term != 1 {
			t.Errorf("entries from %d on were to be replaced: the last one has term %d, %v", from, e.Term, err)
		}
	}
	fs.SetSpace(-1)
	// The same holds without file descriptors. Raft keeps its last index, so its next entry would otherwise replace the whole log.
	fs.Inject(func(op faultfs.Op) error {
		if op.Kind == faultfs.Create || op.Kind == faultfs.Open {
			return syscall.EMFILE
		}
		return nil
	})
	err := errors.Join(l.DeleteRange(last-1, last), l.StoreLog(&raft.Log{Index: last - 1, Term: 2, Data: testRun(make([]byte, 200<<10), 2)}))
	fs.Inject(nil)
	if now, _ := l.LastIndex(); !errors.Is(err, syscall.EMFILE) || now != last {
		t.Errorf("got %v and the last entry %d, want EMFILE and %d", err, now, last)
	}
	if err := fill(10); err != nil {
		t.Errorf("with room again: %v", err)
	}
}

// TestLogDamaged: an entry that has rotted on the disk is never returned. raft sends a copy instead of one that is not found.
func TestLogDamaged(t *testing.T) {
	fs := faultfs.New()
	leads := false
	l := openTestLog(t, fs, &leads)
	for i := range uint64(10) {
		if err := l.StoreLog(&raft.Log{Index: i + 1, Term: 1, Data: testRun(make([]byte, 500), 1)}); err != nil {
			t.Fatal(err)
		}
	}
	at := l.entries.list[4].at
	f, err := fs.OpenFile(fmt.Sprintf("%s/%016x.ulog", logDir, at.Segment), os.O_RDWR)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt([]byte{1}, at.Offset+100); err != nil {
		t.Fatal(err)
	}
	for i := range uint64(10) {
		want := error(nil)
		if i == 4 {
			want = raft.ErrLogNotFound
		}
		if err := l.GetLog(i+1, new(raft.Log)); !errors.Is(err, want) {
			t.Errorf("entry %d: got %v, want %v", i+1, err, want)
		}
	}
	if err := l.close(); err != nil {
		t.Fatal(err)
	}
	_, err = openEntryLog(logDir, logOptions{fs: fs})
	if !errors.Is(datadir.Classify(err), datadir.ErrCorrupt) {
		t.Errorf("opened again: got %v, want %v", err, datadir.ErrCorrupt)
	}
}

// TestShortenedLogIsCorrupt checks that the end of a file is no I/O error, which would stop the node.
func TestShortenedLogIsCorrupt(t *testing.T) {
	fs := faultfs.New()
	l := openTestLog(t, fs, new(bool))
	defer l.close()
	for i := range uint64(10) {
		if err := l.StoreLog(&raft.Log{Index: i + 1, Term: 1, Data: testRun(make([]byte, 500), 1)}); err != nil {
			t.Fatal(err)
		}
	}

	at := l.entries.list[4].at
	file, err := fs.OpenFile(fmt.Sprintf("%s/%016x.ulog", logDir, at.Segment), os.O_RDWR|os.O_TRUNC)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	if err := l.GetLog(5, new(raft.Log)); !errors.Is(err, errEntryCorrupt) {
		t.Errorf("got %v, want %v", err, errEntryCorrupt)
	}
	if err := l.err(); err != nil {
		t.Errorf("the log has failed: %v", err)
	}
}

func TestLogIsCompactedAfterSnapshotTransfer(t *testing.T) {
	l := openTestLog(t, faultfs.New(), new(bool))
	defer l.close()
	for i := range uint64(200) {
		if err := l.StoreLog(&raft.Log{Index: i + 1, Term: 1, Data: testRun(make([]byte, 1000), 1)}); err != nil {
			t.Fatal(err)
		}
	}
	wantFirst := func(want uint64) {
		t.Helper()
		err := l.compactIfDeferred()
		if first, _ := l.FirstIndex(); err != nil || first != want {
			t.Fatalf("the first entry is %d, want %d: %v", first, want, err)
		}
	}
	transferred := l.pauseCompaction()
	if err := l.DeleteRange(1, 100); err != nil {
		t.Fatal(err)
	}
	wantFirst(1)
	transferred()
	wantFirst(101)
}

func testRun(records []byte, term uint64) []byte {
	return splitRun(&replica.Run{Records: records}, term)[0]
}

func openTestLog(t *testing.T, fs ulog.FS, leads *bool) *entryLog {
	t.Helper()
	l, err := openEntryLog(logDir, logOptions{fs: fs, keepBytes: 64 << 10, cacheBytes: 1 << 10, log: slog.New(slog.DiscardHandler),
		leads: func() bool { return *leads }})
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// slowDisk is a file system whose syncs wait for answer while it is slow.
type slowDisk struct {
	ulog.FS
	slow   atomic.Bool
	answer chan struct{}
}

func (d *slowDisk) OpenFile(name string, flag int) (ulog.File, error) {
	f, err := d.FS.OpenFile(name, flag)
	return slowFile{f, d}, err
}

type slowFile struct {
	ulog.File
	disk *slowDisk
}

func (f slowFile) Sync() error {
	if f.disk.slow.Load() {
		<-f.disk.answer
	}
	return f.File.Sync()
}
