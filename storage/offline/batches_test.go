package offline

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testdisk"
	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
	"qserver/storage/ulog"
)

// batchStore is a store without background work. It syncs each step, so that any record's corruption is noticed.
type batchStore struct {
	*storage.Store
	t       *testing.T
	dir     string
	session *storage.Session
}

func openBatchStore(t *testing.T, dir string) *batchStore {
	t.Helper()
	store, err := storage.OpenPassive(dir, storage.Options{SegmentBytes: 64 << 10})
	must(t, err)

	s := &batchStore{Store: store, t: t, dir: dir, session: store.NewSession()}
	t.Cleanup(func() {
		s.session.Close()
		must(t, store.Close())
	})
	return s
}

func batchNamed(name string) storage.BatchName {
	return storage.BatchName{Queue: "reports", Name: name}
}

func (s *batchStore) commit(err error) {
	s.t.Helper()
	must(s.t, errors.Join(err, s.session.Commit()))
	_, err = s.MakeDurable()
	must(s.t, err)
}

// addBatch enqueues a closed batch. Its members are in the queue of the same name, with bodies such as "member a0".
func (s *batchStore) addBatch(name string, members int) {
	s.t.Helper()
	s.commit(s.session.OpenBatch(batchNamed(name), storage.PutRequest{Body: []byte("callback " + name)}, 0))
	for i := range members {
		member := storage.PutRequest{Body: fmt.Append(nil, "member ", name, i), Join: batchNamed(name)}
		_, err := s.session.Enqueue([]byte(name), member)
		s.commit(err)
	}
	s.commit(s.session.CloseBatch(batchNamed(name)))
}

// ack takes and acks the next job of a queue, if there is one.
func (s *batchStore) ack(name string) (info storage.Info, found bool) {
	s.t.Helper()
	_, found, err := s.session.Reserve([]byte(name), storage.ReserveOptions{})
	must(s.t, err)
	if found {
		info, err = s.session.Info([]byte(name), storage.Pick{})
		s.commit(errors.Join(err, s.session.Ack([]byte(name), storage.Pick{})))
	}
	return info, found
}

func (s *batchStore) purge(name string) {
	s.t.Helper()
	_, err := s.PurgeExpected([]byte(name), -1)
	s.commit(err)
}

func (s *batchStore) image() testdisk.Image { return testdisk.ReadImage(s.t, s.dir) }

// finish acks all members, and returns the callbacks' results, as in "a closed 2/3" for two acks of three members.
func (s *batchStore) finish() string {
	s.t.Helper()
	for _, name := range []string{"a", "b"} {
		for found := true; found; {
			_, found = s.ack(name)
		}
	}

	batches := slices.Collect(s.Batches())
	for _, batch := range batches {
		if len(batch.PendingIn) > 0 || batch.State == queue.BatchOpen {
			s.t.Fatalf("all jobs are acked, but a batch still waits: %+v", batch)
		}
	}

	must(s.t, s.Start())
	var results []string
	for len(results) < len(batches) {
		if info, found := s.ack("reports"); found {
			got := info.BatchResult
			results = append(results, fmt.Sprintf("%s %v %d/%d", got.Name, got.State, got.Done, got.Total))
		}
		time.Sleep(time.Millisecond)
	}
	slices.Sort(results)
	return strings.Join(results, ", ")
}

// storeWithBatches has the batch "a" in its tree and "b" in its log, with three members each.
func storeWithBatches(t *testing.T) *batchStore {
	s := openBatchStore(t, t.TempDir())
	s.addBatch("a", 3)
	must(t, s.Checkpoint(t.Context()))
	s.addBatch("b", 3)
	return s
}

// corrupted returns a copy of image in which the text is overwritten.
func corrupted(image testdisk.Image, text string) testdisk.Image {
	changed := make(testdisk.Image)
	for name, data := range image {
		changed[name] = bytes.ReplaceAll(data, []byte(text), bytes.Repeat([]byte("!"), len(text)))
	}
	return changed
}

// editRow returns a copy of image in which edit has replaced the row that contains text. A nil result deletes it.
func editRow(t *testing.T, image testdisk.Image, table int, text string, edit func([]byte) []byte) testdisk.Image {
	t.Helper()
	dir := image.Write(t)
	file, err := tree.Open(datadir.TreePath(dir), tree.Options{Tables: schema.Specs()})
	must(t, err)

	var key, value []byte
	must(t, file.View(func(view *tree.View) error {
		return view.Scan(table, nil, nil, func(k, v []byte) error {
			if bytes.Contains(k, []byte(text)) || bytes.Contains(v, []byte(text)) {
				key, value = bytes.Clone(k), edit(bytes.Clone(v))
			}
			return nil
		})
	}))
	if key == nil {
		t.Fatalf("no row contains %q", text)
	}

	err = file.Update(func(tx *tree.Tx) error {
		if value != nil {
			return tx.Put(table, key, value)
		}
		_, _, err := tx.Delete(table, key)
		return err
	})
	must(t, errors.Join(err, file.Close()))
	return testdisk.ReadImage(t, dir)
}

func withoutRow(t *testing.T, image testdisk.Image, table int, text string) testdisk.Image {
	t.Helper()
	return editRow(t, image, table, text, func([]byte) []byte { return nil })
}

// wantProblem checks that dir has a problem with this text, or none if that is empty.
func wantProblem(t *testing.T, dir, want string) {
	t.Helper()
	report, err := Check(dir, nil)
	must(t, err)
	if got := fmt.Sprint(report.Problems); !strings.Contains(got, want) || (want == "") != (got == "[]") {
		t.Errorf("check: got the problems %s, want %q", got, want)
	}
}

func TestCheckAndRepairBatches(t *testing.T) {
	s := storeWithBatches(t)
	intact := s.image()
	s.ack("a")
	s.ack("b")
	acked := s.image()
	s.purge("a")
	purged := s.image()

	// These two edits are what a purge does to the tree before its rows are deleted.
	undercounted := editRow(t, intact, schema.Admin, "callback a", func(value []byte) []byte {
		batch, err := queue.DecodeBatch(value)
		must(t, err)
		batch.Count(&queue.Op{Kind: queue.KindPurge, Queue: 1})
		return queue.AppendBatch(nil, batch)
	})
	unswept := editRow(t, undercounted, schema.Queues, "a", func(value []byte) []byte {
		q, err := schema.DecodeQueue(schema.QueueKey(1), value)
		must(t, err)
		q.PurgedID = 3
		q.Sweep = true
		q.Totals = queue.Totals{Enqueued: 3, Purged: 3}
		return schema.AppendQueue(nil, &q)
	})

	const abortsA = `members of batch "reports:a"`
	for _, tt := range []struct {
		name                   string
		image                  testdisk.Image
		cut                    bool
		problem, loss, results string
	}{
		{"intact", intact, false, "", "", "a closed 3/3, b closed 3/3"},
		{"the checkpoint skips an acked member", withoutRow(t, acked, schema.Messages, "member a0"), false,
			"", "", "a closed 3/3, b closed 3/3"},
		{"the checkpoint skips a purged member", withoutRow(t, purged, schema.Messages, "member a1"), false,
			"", "", "a closed 1/3, b closed 3/3"},
		{"purged rows", unswept, false, "", "", "a closed 0/3, b closed 3/3"},
		{"purged rows and a gap", corrupted(unswept, "member b1"), false,
			"LSN", abortsA, "a aborted 0/3, b aborted 2/2"},
		{"a missing member", withoutRow(t, acked, schema.Messages, "member a1"), false,
			`"reports:a" counts 3 pending members in queue "a", but has 2`, abortsA, "a aborted 2/3, b aborted 3/3"},
		{"uncounted members", undercounted, false, "counts 0 pending", abortsA, "a aborted 3/6, b aborted 3/3"},
		{"corrupt members", corrupted(intact, "member a"), false, "counts 3 pending", abortsA,
			"a aborted 0/3, b aborted 3/3"},
		{"a corrupt batch", corrupted(intact, "callback a"), false, "tree", "and its callback", "b aborted 3/3"},
		{"an invalid batch", editRow(t, intact, schema.Admin, "callback a", func(v []byte) []byte { return v[:12] }),
			false, "batch: ", "and its callback", "b aborted 3/3"},
		{"an ack without its enqueue", corrupted(acked, "member b0"), false, "LSN", abortsA,
			"a aborted 3/3, b aborted 3/3"},
		{"a lost opening", corrupted(intact, "callback b"), false, "LSN", "and its callback", "a aborted 3/3"},
		{"a cut log", corrupted(intact, "member b1"), true, "LSN", abortsA, "a aborted 3/3, b aborted 1/1"},
		{"no log", intact.Replace(nil, "ulog/"), false, "log", abortsA, "a aborted 3/3"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			dir := tt.image.Write(t)
			wantProblem(t, dir, tt.problem)

			// Even a repair that is killed before it recounts must have its effect.
			var killed repair
			must(t, killed.repairFiles(ulog.OS{}, dir, tt.cut, nil))
			got := strings.Join(killed.Missing, "\n")
			if !strings.Contains(got, tt.loss) || (tt.loss == "") != (got == "") {
				t.Errorf("got the losses\n%s\nwant %q", got, tt.loss)
			}

			repaired := openBatchStore(t, dir)
			wantProblem(t, repaired.image().Write(t), "")
			if got := repaired.finish(); got != tt.results {
				t.Errorf("got the results %q, want %q", got, tt.results)
			}
		})
	}
}

// If the record that ends a batch is lost, that batch shares its name with a later one.
func TestRepairFinishesBatchesOfOneName(t *testing.T) {
	t.Parallel()
	s := storeWithBatches(t)
	first, err := s.session.Batch(batchNamed("a"))
	s.commit(errors.Join(err, s.session.DeleteBatch(batchNamed("a"))))
	s.addBatch("a", 1)

	deletion := queue.AppendHead(nil, &queue.Op{Kind: queue.KindBatch, Batch: first.ID, BatchRole: queue.BatchEnd})
	dir := corrupted(s.image(), string(deletion)).Write(t)
	_, err = Repair(dir, false, nil, nil)
	must(t, err)
	if got, want := openBatchStore(t, dir).finish(), "a aborted 1/1, a aborted 3/3, b aborted 3/3"; got != want {
		t.Errorf("got the results %q, want %q", got, want)
	}
}

// Without its log and its log position, a store counts LSNs from 1 again.
func TestRepairLeavesNoMembersToAReusedID(t *testing.T) {
	image := storeWithBatches(t).image().Replace(nil, "ulog/")
	dir := corrupted(image, string(schema.BaseKey)).Write(t)
	_, err := Repair(dir, false, nil, nil)
	must(t, err)

	scan := treeScan{source: datadir.TreePath(dir)}
	must(t, scan.read(nil))
	if len(scan.batches.byID) > 0 {
		t.Errorf("the tree still refers to %d batches, want none", len(scan.batches.byID))
	}
	if _, found := openBatchStore(t, dir).ack("a"); !found {
		t.Error("the members are gone, want them as ordinary jobs")
	}
}

func TestDefragAndRestoreKeepBatches(t *testing.T) {
	s := storeWithBatches(t)
	s.ack("a")
	defragged := s.image().Write(t)
	_, _, err := Defrag(defragged, nil)
	must(t, err)

	var backup bytes.Buffer
	must(t, s.Snapshot(t.Context(), func(snapshot *storage.Snapshot) error {
		_, err := snapshot.WriteTo(&backup)
		return err
	}))
	restored := t.TempDir()
	must(t, os.WriteFile(datadir.TreePath(restored), backup.Bytes(), 0o600))
	report, err := CheckSnapshot(t.Context(), datadir.TreePath(restored), nil)
	must(t, errors.Join(err, PrepareSnapshot(datadir.TreePath(restored), report, nil)))

	wantResults := map[string]string{"defrag": "a closed 3/3, b closed 3/3", "restore": "a aborted 3/3, b aborted 3/3"}
	for name, dir := range map[string]string{"defrag": defragged, "restore": restored} {
		copied := openBatchStore(t, dir)
		if got, want := copied.Position().LSN, s.Position().LSN; got < want {
			t.Errorf("%s: got the LSN %d, want at least %d, or IDs are reused", name, got, want)
		}
		if got, want := copied.finish(), wantResults[name]; got != want {
			t.Errorf("%s: got the results %q, want %q", name, got, want)
		}
	}
}
