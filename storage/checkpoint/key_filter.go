package checkpoint

import (
	"bytes"
	"sync"

	"qserver/internal/bloom"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

const (
	minKeysBeforeScan = 4096             // keys that the filter accepts between two scans, however small the table is
	keyScanRows       = 8 * maxBatchRows // read by one RenewKeyFilter, which keeps it ahead of the batches
)

// keyFilter summarizes the table Keys in memory, so that a new job key needs no search of the table's sorted runs. A
// Bloom filter can neither grow nor forget, so a scan of the table builds another whenever the keys have doubled.
//
// Only the holder of the writer lock (see File) changes it, and may therefore read it without mu.
type keyFilter struct {
	mu      sync.Mutex   // guards current; never held during I/O
	current bloom.Filter // has every row of the table; nil until the first scan has ended

	next     bloom.Filter // has the rows before resumeAt, and those written since its scan began; nil between scans
	resumeAt []byte
	capacity int // of next

	keys   int // that the latest scan has found, or that were written since it began
	scanAt int // the value of keys at which the next scan begins
}

// add records a row of the table Keys, which must happen before its transaction commits. A failed transaction needs no
// rollback here, because extra bits only cause false positives.
func (k *keyFilter) add(rowKey []byte) {
	hash := schema.HashOfKeyRow(rowKey)
	k.next.Add(hash)
	k.keys++

	k.mu.Lock()
	defer k.mu.Unlock()
	k.current.Add(hash)
}

// MayHaveKey reports whether ReadKey may find a message with this job key. Only false is certain. It does no I/O, and
// needs no lock.
func (f *File) MayHaveKey(queueNum uint32, jobKey string) bool {
	hash := schema.HashOfKeyRow(schema.AppendKeyRow(nil, queueNum, jobKey, 0))

	f.keys.mu.Lock()
	defer f.keys.mu.Unlock()
	return f.keys.current.MayHave(hash)
}

// RenewKeyFilter does one step of building the filter behind MayHaveKey, if that is due. Call it after each Write. The
// old and the new filter together take at most maxBytes. The caller must hold the writer lock.
func (f *File) RenewKeyFilter(maxBytes int64) {
	k := &f.keys
	if k.next == nil {
		if k.keys < k.scanAt {
			return
		}

		k.capacity = 2*k.keys + minKeysBeforeScan
		k.next = bloom.New(k.capacity, maxBytes/2)
		k.keys = 0
	}

	err := f.View(k.continueScan)
	f.dropPagesLater()
	if err == nil && k.resumeAt != nil {
		return
	}

	// After an error, next may lack a key that a later read finds, so the old filter stays. ReadKey reports such errors.
	k.scanAt = 2*k.keys + minKeysBeforeScan
	if err == nil {
		k.scanAt = min(k.scanAt, k.capacity) // the first scan has had to guess the table's size

		k.mu.Lock()
		k.current = k.next
		k.mu.Unlock()
	}
	k.next, k.resumeAt = nil, nil
}

// continueScan adds some more rows to k.next. It leaves k.resumeAt nil at the end of the table.
func (k *keyFilter) continueScan(view *tree.View) error {
	from := k.resumeAt
	k.resumeAt = nil

	visited := 0
	visit := func(rowKey []byte, _ int) error {
		if visited++; visited > keyScanRows {
			k.resumeAt = bytes.Clone(rowKey)
			return tree.ErrStop
		}
		return nil
	}

	addRow := func(rowKey, value []byte) error {
		if _, _, _, err := schema.DecodeKeyRow(rowKey, value); err != nil {
			return err
		}

		k.next.Add(schema.HashOfKeyRow(rowKey))
		k.keys++
		return visit(rowKey, 0)
	}
	return view.ScanWithDeleted(schema.Keys, from, nil, addRow, visit, nil)
}
