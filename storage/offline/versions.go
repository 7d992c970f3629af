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

// compare follows the life of a message. Each redrive raises its stamp. Until the next one, its position, deliveries and due time
// grow, and a burial comes last. With all else equal, it has come due and moved to the ready lane, which has the lower keys.
func (a version) compare(b version) int {
	return cmp.Or(cmp.Compare(a.stamp, b.stamp), cmp.Compare(a.died, b.died), cmp.Compare(a.position, b.position),
		cmp.Compare(a.deliveries, b.deliveries), cmp.Compare(a.due, b.due), cmp.Compare(b.key, a.key))
}

// add notes a row of the tree. If a pass over all rows leaves entries in latest, they need a second pass with
// chooseLatest.
func (v *versions) add(key []byte) {
	_, id, err := schema.DecodeMessageKey(key)
	if err != nil {
		return
	}
	if v.seen == nil {
		v.seen, v.duplicates = make(map[uint64]uint64), make(map[uint64]version)
	}
	if v.seen[id/64]&(1<<(id%64)) != 0 {
		v.duplicates[id] = version{}
	}
	v.seen[id/64] |= 1 << (id % 64)
}

// chooseLatest remembers the latest row of each message that has several. It is a callback for tree.Check.
func (v *versions) chooseLatest(table int, key, value []byte) error {
	row, err := schema.DecodeMessage(key, value)
	if latest, several := v.duplicates[row.ID]; several && table == schema.Messages && err == nil {
		this := version{row.Stamp(), row.Died, row.Position(), row.Deliveries, row.Due, string(key)}
		if this.compare(latest) > 0 {
			v.duplicates[row.ID] = this
		}
	}
	return nil
}

// outdated reports whether chooseLatest has found a later row of the same message.
func (v *versions) outdated(key []byte, row *queue.Row) bool {
	latest, several := v.duplicates[row.ID]
	return several && latest.key != string(key)
}
