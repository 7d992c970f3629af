package offline

import (
	"bytes"
	"fmt"
	"maps"
	"slices"

	"qserver/storage/queue"
	"qserver/storage/schema"
)

// batchLedger matches the batches of a tree with the rows of their members, and notes which batches the log's later
// records open and end. The zero value is empty.
type batchLedger struct {
	byID map[uint64]*ledgerEntry
}

// ledgerEntry is what the tree and the log say about one batch ID.
type ledgerEntry struct {
	name    queue.BatchName  // zero if only its members are known
	counted map[uint32]int64 // live members by queue, according to its row
	found   map[uint32]int64 // and according to theirs
	ended   bool             // by a record of the log
}

func (l *batchLedger) entry(id uint64) *ledgerEntry {
	if l.byID == nil {
		l.byID = make(map[uint64]*ledgerEntry)
	}
	if l.byID[id] == nil {
		l.byID[id] = &ledgerEntry{found: make(map[uint32]int64)}
	}
	return l.byID[id]
}

func (e *ledgerEntry) isUnfinished() bool { return e.name != queue.BatchName{} && !e.ended }

// decodeBatchRow decodes a batch in the table Admin.
func decodeBatchRow(key, value []byte) (*queue.Batch, error) {
	stored, err := queue.DecodeBatch(value)
	if err == nil && !bytes.Equal(key, schema.BatchKey(stored.ID)) {
		return nil, fmt.Errorf("batch %q is stored under another ID", stored.BatchName)
	}
	return stored, err
}

// addBatch adds the row of a batch, or returns why it is invalid.
func (l *batchLedger) addBatch(key, value []byte) error {
	stored, err := decodeBatchRow(key, value)
	if err != nil {
		return err
	}

	entry := l.entry(stored.ID)
	entry.name = stored.BatchName
	entry.counted = stored.Live
	return nil
}

// addMessage counts row if it is a live member. purgedUpToID is the highest ID that a purge of its queue has covered.
func (l *batchLedger) addMessage(row *queue.Row, purgedUpToID uint64) {
	isLive := row.Died == 0 && row.Stamp() > purgedUpToID
	if isLive && row.More != nil {
		l.addMember(row.More.Batch, row.Queue)
	}
}

// addMember counts a live message of a queue in the batch with this ID, unless that is 0.
func (l *batchLedger) addMember(id uint64, queueNum uint32) {
	if id != 0 {
		l.entry(id).found[queueNum]++
	}
}

// addRecord notes the batch of a record after the checkpoint. It changes no count.
func (l *batchLedger) addRecord(op *queue.Op) {
	if op.Batch == 0 {
		return
	}

	entry := l.entry(op.Batch)
	if op.OpensBatch() {
		opened, _ := queue.DecodeBatch(op.Value) // DecodeHead has validated it
		entry.name = opened.BatchName
	}
	if op.BatchRole == queue.BatchEnd {
		entry.ended = true
	}
}

// batchMismatches compares the counts of each unfinished batch with the rows of its members, as of the checkpoint. Call
// it after allowForRemovals. A member without a batch is no problem, because a batch can be deleted.
func (c *checker) batchMismatches() (problems []Problem) {
	if c.recountPending {
		return nil
	}

	for _, id := range slices.Sorted(maps.Keys(c.batches.byID)) {
		entry := c.batches.byID[id]
		if !entry.isUnfinished() {
			continue
		}

		inEither := maps.Clone(entry.found)
		maps.Copy(inEither, entry.counted)
		for _, num := range slices.Sorted(maps.Keys(inEither)) {
			counted, found := entry.counted[num], entry.found[num]
			if counted == found || c.purged[num] {
				continue
			}

			what := fmt.Sprintf("batch %q counts %d pending members in queue %s, but has %d rows there",
				entry.name, counted, describeQueue(c.queues, num), found)
			problems = append(problems, Problem{Offset: unknown, What: what, Messages: absDiff(counted, found)})
		}
	}
	return problems
}
