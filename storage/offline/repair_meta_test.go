package offline

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/testdisk"
	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/ulog"
)

// lastCheckpoint has the files of a store before and after its tree's last transaction, which is a checkpoint.
type lastCheckpoint struct {
	before, after testdisk.Image
	metaOffset    int // of that transaction's meta page
}

// newLastCheckpoint returns a store with jobsPerQueue jobs in each queue. Its last checkpoint has removed as many, has
// used meta page metaID, and has released the log's first segment.
func newLastCheckpoint(t *testing.T, metaID int) lastCheckpoint {
	t.Helper()
	dir := t.TempDir()
	store, err := storage.OpenPassive(dir, storage.Options{SegmentBytes: 64 << 10})
	must(t, err)
	defer func() { must(t, store.Close()) }()
	session := store.NewSession()
	defer session.Close()

	enqueue := func(count int, text string) {
		for i := range count * len(testQueues) {
			body := fmt.Appendf(nil, "%s %0*d", text, jobBytes-4, i)
			_, err := session.Enqueue([]byte(testQueues[i%len(testQueues)]), storage.PutRequest{Body: body})
			must(t, err)
			must(t, session.Commit())
		}
	}

	// Each checkpoint leaves a stale root, and switches to the other meta page.
	var s lastCheckpoint
	old := 0
	for ; old < 3 || newestMeta(s.before["tree"]) == metaID; old++ {
		enqueue(1, "old")
		must(t, store.Checkpoint(context.Background()))
		s.before = testdisk.ReadImage(t, dir)
	}

	for i := range old * len(testQueues) {
		name := []byte(testQueues[i%len(testQueues)])
		_, _, err := session.Reserve(name, storage.ReserveOptions{})
		must(t, errors.Join(err, session.Ack(name, storage.Pick{}), session.Commit()))
	}
	enqueue(jobsPerQueue, "new")
	s.before = testdisk.ReadImage(t, dir)
	must(t, store.Checkpoint(context.Background()))

	s.after, s.metaOffset = testdisk.ReadImage(t, dir), metaID*treePage
	if transaction(s.after["tree"], metaID) != transaction(s.before["tree"], 1-metaID)+1 {
		t.Fatal("the checkpoint was not the only transaction")
	}
	return s
}

func transaction(file []byte, metaID int) uint64 {
	const transactionOffset = 64
	return binary.NativeEndian.Uint64(file[metaID*treePage+transactionOffset:])
}

func newestMeta(file []byte) int { return int(max(transaction(file, 0), transaction(file, 1)) % 2) }

// withoutMeta returns a copy of image in which the meta page at offset is corrupt.
func withoutMeta(image testdisk.Image, offset int) testdisk.Image {
	image = maps.Clone(image)
	image["tree"] = bytes.Clone(image["tree"])
	clear(image["tree"][offset:][:rescueBlock])
	return image
}

// assertAllJobs repairs dir, and checks that it has exactly the jobs that were not acked, and that the report has want.
func assertAllJobs(t *testing.T, disk ulog.FS, dir, want string) {
	t.Helper()
	report, err := repairOn(disk, dir, false, nil)
	must(t, err)

	text := strings.Join(report.Missing, "\n")
	if lost, total := lostJobs(t, dir); total != 0 || len(lost) > 0 {
		t.Errorf("got the losses %v; want none\n%s", lost, text)
	}
	if !strings.Contains(text, want) || strings.Contains(text, "possibly") || strings.Contains(text, "update log") {
		t.Errorf("got the report\n%s\nwant %q, and no lost message", text, want)
	}
}

func TestLostMetaPageCostsNoJobs(t *testing.T) {
	const recovered = "its checkpoint was recovered"
	for metaID := range 2 {
		s := newLastCheckpoint(t, metaID)

		// Neither a check nor a start accepts the older transaction, and a start spares the pages of the newer one.
		dir := withoutMeta(s.after, s.metaOffset).Write(t)
		if report, err := Check(dir, nil); err != nil || len(report.Problems) == 0 {
			t.Errorf("check: got %v, %v; want problems", report.Problems, err)
		}
		if _, err := storage.OpenPassive(dir, storage.Options{}); !errors.Is(err, datadir.ErrCorrupt) {
			t.Fatalf("start: got %v; want %v", err, datadir.ErrCorrupt)
		}
		assertAllJobs(t, ulog.OS{}, dir, recovered)

		if metaID > 0 { // a repair never gives up a file's first block
			dir = s.after.Write(t)
			assertAllJobs(t, badBlock(t, datadir.TreePath(dir), int64(s.metaOffset)), dir, recovered)
		}

		// The surviving transaction is used if it is the newer one, or if the other was never committed.
		olderLost := withoutMeta(s.after, treePage-s.metaOffset)
		assertAllJobs(t, ulog.OS{}, olderLost.Write(t), "is corrupt")
		tornCommit := withoutMeta(s.after.Replace(s.before, "ulog/"), s.metaOffset)
		assertAllJobs(t, ulog.OS{}, tornCommit.Write(t), "is corrupt")
	}
}

// assertUndone repairs image, and checks that the repair falls back to the older checkpoint, and says so.
func assertUndone(t *testing.T, name string, image testdisk.Image) {
	t.Helper()
	report, err := Repair(image.Write(t), false, nil, nil)
	must(t, err)
	if !slices.Contains(report.Missing, undoneCheckpoint) {
		t.Errorf("%s: got the report %q; want the loss of the checkpoint", name, report.Missing)
	}
}

func TestRepairTakesNoDoubtfulRoot(t *testing.T) {
	s := newLastCheckpoint(t, 1)
	lost := withoutMeta(s.after, s.metaOffset)

	// Each page of the checkpoint in turn has not been written.
	for at := 2 * treePage; at < len(lost["tree"]); at += treePage {
		earlier := make([]byte, treePage)
		copy(earlier, s.before["tree"][min(at, len(s.before["tree"])):])
		if bytes.Equal(earlier, lost["tree"][at:][:treePage]) {
			continue
		}

		image := withoutMeta(s.after, s.metaOffset)
		copy(image["tree"][at:], earlier)
		assertUndone(t, fmt.Sprint("unwritten page at ", at), image)
	}

	// The pages fit together, but a row is wrong.
	image := withoutMeta(s.after, s.metaOffset)
	image["tree"][bytes.Index(image["tree"], []byte("new 0"))] ^= 1
	assertUndone(t, "corrupt row", image)

	// The tree is complete, but the log does not continue from it.
	segments := lost.Names("ulog/")
	assertUndone(t, "no log", lost.Replace(nil, segments...))
}

func TestSearchForCheckpointShowsProgress(t *testing.T) {
	s := newLastCheckpoint(t, 1)
	dir := withoutMeta(s.after, s.metaOffset).Write(t)

	const pagesPerReport = 1024
	must(t, os.Truncate(datadir.TreePath(dir), 2*pagesPerReport*treePage))

	shown := make(map[string]bool)
	_, err := Repair(dir, false, func(step string, _, _ int64) { shown[step] = true }, nil)
	must(t, err)

	steps := []string{"looking for unreadable blocks", "copying the tree", "looking for the last checkpoint"}
	for _, step := range steps {
		if !shown[step] {
			t.Errorf("got no progress for %q", step)
		}
	}
}
