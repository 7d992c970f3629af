package offline

import (
	"cmp"

	"qserver/storage/queue"
	"qserver/storage/schema"
)

// versions finds messages that have several rows, and chooses the latest. A message leaves a tombstone when it moves to another
// lane or queue, and its earlier row reappears if that is lost.
type versions struct {
	seen       map[uint64]uint64  // a bitmap of IDs, 64 per entry
	duplicates map[uint64]version // by ID, for messages with several rows
}

// version orders the rows of one message by age.
type version struct {
	stamp, died, position uint64
	deliveries            uint32
	due                   int64
	key                   string
}

// compare orders two rows of one message, and returns a positive number if a is the later one.
//
// The order follows the life of a message. Each redrive raises its stamp. Until the next one, its position, deliveries
// and due time grow, and a burial comes last. With all else equal, it has come due and moved to the ready lane, which
// has the lower keys.
func (a version) compare(b version) int {
	return cmp.Or(
		cmp.Compare(a.stamp, b.stamp),
		cmp.Compare(a.died, b.died),
		cmp.Compare(a.position, b.position),
		cmp.Compare(a.deliveries, b.deliveries),
		cmp.Compare(a.due, b.due),
		cmp.Compare(b.key, a.key), // reversed: the lower key is the later row
	)
}

// add notes the ID in a message's key, and adds it to v.duplicates if it was seen before.
func (v *versions) add(key []byte) {
	_, id, err := schema.DecodeMessageKey(key)
	if err != nil {
		return
	}

	if v.seen == nil {
		v.seen = make(map[uint64]uint64)
		v.duplicates = make(map[uint64]version)
	}

	// v.seen is a bit set of IDs.
	word := id / 64
	bit := uint64(1) << (id % 64)
	if v.seen[word]&bit != 0 {
		v.duplicates[id] = version{} // a second pass, with chooseLatest, fills it in
	}
	v.seen[word] |= bit
}

// chooseLatest picks the row that a repair keeps when corruption has left several for one message. tree.Check calls it
// for every row, after add has found the messages concerned. The latest row so far is noted in v.duplicates.
func (v *versions) chooseLatest(table int, key, value []byte) error {
	if table != schema.Messages {
		return nil
	}

	row, err := schema.DecodeMessage(key, value)
	if err != nil {
		return nil // the repair copies an undecodable row as it is
	}

	latest, isDuplicate := v.duplicates[row.ID]
	if !isDuplicate {
		return nil
	}

	candidate := version{
		stamp:      row.Stamp(), // rises with each redrive
		died:       row.Died,
		position:   row.Position(),
		deliveries: row.Deliveries,
		due:        row.Due,
		key:        string(key),
	}
	if candidate.compare(latest) > 0 {
		v.duplicates[row.ID] = candidate
	}
	return nil
}

// outdated reports whether chooseLatest has found a later row of the same message.
func (v *versions) outdated(key []byte, row *queue.Row) bool {
	latest, isDuplicate := v.duplicates[row.ID]
	return isDuplicate && latest.key != string(key)
}
