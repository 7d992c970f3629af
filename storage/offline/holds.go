package offline

import (
	"bytes"
	"fmt"
	"maps"
	"slices"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// groupCheck verifies what message groups add to the tree: the keys of ready messages, and the table Holds.
type groupCheck struct {
	holds     map[uint32]holdSums // by queue
	misplaced []string
}

// holdSums summarizes the expected and the actual rows of the table Holds.
type holdSums struct{ want, have keySum }

const maxMisplaced = 100 // limit on the misplaced messages reported

// holdOf returns the row that the message under key must have in the table Holds; nil if it has none.
func holdOf(key []byte, row *queue.Row) (holdKey, value []byte) {
	if !schema.HasHold(key, row) {
		return nil, nil
	}
	return schema.IDKey(row.Queue, row.ID), schema.AppendHold(nil, row)
}

// correctKey returns the key under which row belongs. It differs from key only for a ready message that is stored
// outside its group or priority.
func correctKey(key []byte, row *queue.Row) []byte {
	if schema.LaneOf(key) != queue.LaneReady {
		return key
	}

	storedOrder, _, _ := schema.DecodeMessageKey(key)
	if storedOrder == row.Order() {
		return key
	}
	return schema.AppendReadyKey(nil, row.Queue, row.Order(), row.Position(), row.ID)
}

// addMessage checks that a message is stored under the right key. If it is a delayed retry that blocks its ordered
// group, it must also have a row in the table Holds, which is added to the queue's expected sum.
func (g *groupCheck) addMessage(key []byte, row *queue.Row) {
	isMisplaced := !bytes.Equal(key, correctKey(key, row))
	if isMisplaced && len(g.misplaced) < maxMisplaced {
		g.misplaced = append(g.misplaced, fmt.Sprintf("message %d is stored outside its group or priority", row.ID))
	}

	if holdKey, holdValue := holdOf(key, row); holdKey != nil {
		g.updateHoldSums(row.Queue, func(sums *holdSums) { sums.want.add(holdKey, holdValue) })
	}
}

// addHold adds a row of the table Holds to its queue's checksum of actual rows. An invalid row is added too, before its
// error is returned.
func (g *groupCheck) addHold(key, value []byte) error {
	hold, err := schema.DecodeHold(key, value)
	g.updateHoldSums(hold.Queue, func(sums *holdSums) { sums.have.add(key, value) })
	return err
}

// addRow passes an undecoded row to addMessage or addHold, and ignores rows of other tables.
func (g *groupCheck) addRow(table int, key, value []byte) {
	switch table {
	case schema.Holds:
		_ = g.addHold(key, value) // an invalid row matches no message
	case schema.Messages:
		if row, err := schema.DecodeMessage(key, value); err == nil {
			g.addMessage(key, &row)
		}
	}
}

// updateHoldSums applies update to a queue's checksums of the expected and the actual rows in the table Holds. That
// table lists the delayed retries that block an ordered group.
func (g *groupCheck) updateHoldSums(queueNum uint32, update func(*holdSums)) {
	if g.holds == nil {
		g.holds = make(map[uint32]holdSums)
	}

	sums := g.holds[queueNum]
	update(&sums)
	g.holds[queueNum] = sums
}

// problems returns what the check has found, once all rows have been added. It lists the messages that are stored under
// a wrong key, and the queues whose rows in the table Holds do not match their delayed retries. queues only supplies
// names, and may be incomplete or nil.
func (g *groupCheck) problems(queues map[uint32]*checkedQueue) []string {
	found := slices.Clone(g.misplaced)
	for _, queueNum := range slices.Sorted(maps.Keys(g.holds)) {
		sums := g.holds[queueNum]
		if sums.want != sums.have {
			what := fmt.Sprintf("queue %s: its %d retries that hold an ordered group do not match its %d holds",
				describeQueue(queues, queueNum), sums.want.rows, sums.have.rows)
			found = append(found, what)
		}
	}
	return found
}

// addProblemsTo adds the mismatches to report, unless it already lists other corruption, which would explain them.
func (g *groupCheck) addProblemsTo(report *tree.Report, path string) {
	if len(report.Problems) > 0 {
		return
	}

	for _, what := range g.problems(nil) {
		report.Problems = append(report.Problems, &tree.CorruptError{File: path, Offset: unknown, What: what})
	}
}

// rebuildHold adds a row for a message to the table Holds, if it is a delayed retry that blocks its ordered group.
func (s *salvage) rebuildHold(key []byte, row *queue.Row) {
	if holdKey, holdValue := holdOf(key, row); holdKey != nil {
		s.put(schema.Holds, holdKey, holdValue)
	}
}
