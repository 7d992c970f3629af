package offline

import (
	"bytes"
	"errors"
	"maps"
	"testing"

	"qserver/e2e/support/testdisk"
	"qserver/storage"
	"qserver/storage/ulog"
)

// deliverJob opens dir, enqueues a job with this body, and reserves one. It returns the receipt, and the files of the
// running store. With skip, the store first jumps to distant receipts, as after a promotion.
func deliverJob(t *testing.T, dir, body string, skip bool) (receipt uint64, image testdisk.Image) {
	t.Helper()
	store, err := storage.OpenPassive(dir, storage.Options{SegmentBytes: 64 << 10})
	must(t, err)
	defer func() { must(t, store.Close()) }()
	if skip {
		must(t, store.SkipReceipts())
	}

	session := store.NewSession()
	defer session.Close()
	for _, text := range []string{body, "a later job"} {
		_, err := session.Enqueue([]byte("mail"), storage.PutRequest{Body: []byte(text)})
		must(t, errors.Join(err, session.Commit()))
		_, err = store.MakeDurable()
		must(t, err)
	}

	delivery, _, err := session.Reserve([]byte("mail"), storage.ReserveOptions{})
	must(t, err)
	return delivery.Receipt, testdisk.ReadImage(t, dir)
}

// An ack by receipt works from any session, so a reused receipt would let a worker delete another one's job.
func TestKilledRepairReusesNoReceipts(t *testing.T) {
	dir := t.TempDir()
	deliverJob(t, dir, "a job in the tree", false)
	held, image := deliverJob(t, dir, "a job in the log", false)
	noLog := image.Replace(nil, "ulog/")

	const lostBody = "a corrupt job"
	heldAfterSkip, withGap := deliverJob(t, dir, lostBody, true)
	for _, name := range withGap.Names("ulog/") {
		withGap[name] = bytes.ReplaceAll(withGap[name], []byte(lostBody), make([]byte, len(lostBody)))
	}
	noTree := maps.Clone(withGap)
	delete(noTree, "tree")

	for _, tt := range []struct {
		name  string
		image testdisk.Image
		held  uint64
	}{
		{"no log", noLog, held},
		{"no log, and a corrupt tree", withoutMeta(noLog, 0), held},
		{"a gap after a jump", withGap, heldAfterSkip},
		{"no tree", noTree, heldAfterSkip},
	} {
		dir := tt.image.Write(t)
		var killed repair
		must(t, killed.repairFiles(ulog.OS{}, dir, false, nil))

		const lostReceipts = 1 << 30 // that the lost records might have issued
		if receipt, _ := deliverJob(t, dir, "a new job", false); receipt <= tt.held+lostReceipts {
			t.Errorf("%s: got the receipt %d; want one far beyond %d", tt.name, receipt, tt.held)
		}
	}
}
