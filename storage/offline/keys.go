package offline

import (
	"errors"
	"fmt"

	"qserver/storage/datadir"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// jobKeyRowOf returns the row that a message must have in the table Keys; nil if it has none.
func jobKeyRowOf(row *queue.Row) (key, value []byte) {
	if !schema.HasKeyRow(row) {
		return nil, nil
	}

	key = schema.AppendKeyRow(nil, row.Queue, row.More.Key, row.ID)
	value = schema.AppendKeyValue(nil, row)
	return key, value
}

// keySum is a count and an order-independent checksum of rows of the table Keys or Holds, so that two sets of rows can
// be compared in constant memory.
type keySum struct{ rows, sum int64 }

// add includes a row in the count and the checksum. A nil key stands for no row, and is ignored.
func (s *keySum) add(key, value []byte) {
	if key == nil {
		return
	}

	wholeRow := append(key[:len(key):len(key)], value...) // capped, so that append cannot write into key's buffer
	s.rows++
	s.sum += checksum(wholeRow)
}

// checkKeyRow checks a row of the table Keys, the index of job keys, and adds it to its queue's checksum.
func (c *checker) checkKeyRow(key, value []byte) error {
	queueNum, _, _, err := schema.DecodeKeyRow(key, value)
	if err != nil {
		return err
	}

	q := c.queues[queueNum]
	if q == nil {
		return errors.New("job key row: its queue does not exist")
	}

	q.haveJobKeys.add(key, value)
	return nil
}

// compareKeys reports a problem if q's index of job keys does not match its messages.
func (c *checker) compareKeys(q *checkedQueue) {
	if q.wantJobKeys != q.haveJobKeys {
		what := fmt.Sprintf("queue %q: its %d messages with a job key do not match the %d rows of its key index",
			q.Name, q.wantJobKeys.rows, q.haveJobKeys.rows)
		c.addProblem(Problem{File: datadir.TreePath(c.dir), Offset: unknown, What: what})
	}
}

// rebuildJobKeyRow adds a message to the new tree's index of job keys, if it belongs there.
func (s *salvage) rebuildJobKeyRow(row *queue.Row) {
	if key, value := jobKeyRowOf(row); key != nil {
		s.put(schema.Keys, key, value)
	}
}

// keyLedger compares the whole table Keys with the messages, so that a repair knows whether to rebuild it.
type keyLedger struct{ want, have keySum }

// addRow adds a row of the table Keys to the actual sum, or the row that a message should have there to the expected
// sum. It ignores other tables and invalid messages.
func (l *keyLedger) addRow(table int, key, value []byte) {
	switch table {
	case schema.Keys:
		l.have.add(key, value)
	case schema.Messages:
		if row, err := schema.DecodeMessage(key, value); err == nil {
			l.want.add(jobKeyRowOf(&row))
		}
	}
}

// addProblemsTo adds a mismatch to report, unless it already lists other corruption, which would explain it.
func (l *keyLedger) addProblemsTo(report *tree.Report, path string) {
	if l.want != l.have && len(report.Problems) == 0 {
		const what = "the index of job keys does not match the messages"
		report.Problems = append(report.Problems, &tree.CorruptError{File: path, Offset: unknown, What: what})
	}
}
