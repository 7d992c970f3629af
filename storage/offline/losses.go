package offline

import (
	"fmt"
	"maps"
	"slices"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
	"qserver/storage/ulog"
)

// countLosses compares the messages in the repaired tree at path with the counters of their queues, which still date
// from before the loss. It returns a line for each difference. base is the tree's checkpoint, and the log of dir must
// be intact.
//
// The numbers are lower bounds: a finished message that reappears, because its removal was lost, hides a lost one.
func countLosses(dir, path string, base schema.Base, progress Progress) (losses []string, err error) {
	c := &checker{dir: dir, base: base, queues: make(map[uint32]*checkedQueue)}
	if err := c.findRemovalsInLog(); err != nil {
		return nil, err
	}

	withoutRow := make(map[uint32]bool) // queues that have messages, but have lost their own row
	countRow := func(table int, key, value []byte) error {
		switch table {
		case schema.Queues:
			_ = c.checkRow(table, key, value, 0 /* now */) // an undecodable row counts as lost
		case schema.Messages:
			if row, err := schema.DecodeMessage(key, value); err == nil {
				c.countMessage(key, &row, withoutRow)
			}
		}
		return nil
	}
	opts := tree.Options{Tables: schema.Specs()}
	if _, err := tree.Check(path, opts, stepProgress(progress, "counting the losses"), countRow); err != nil {
		return nil, err
	}

	c.allowForRemovals()
	for _, num := range slices.Sorted(maps.Keys(c.queues)) {
		losses = append(losses, c.describeQueueLosses(c.queues[num])...)
	}
	for _, num := range slices.Sorted(maps.Keys(withoutRow)) {
		const loss = "queue number %d: its name and counters, so the number of its lost messages is unknown"
		losses = append(losses, fmt.Sprintf(loss, num))
	}
	return losses, nil
}

// countMessage counts a message in its queue, or adds that queue to withoutRow if it is unknown.
func (c *checker) countMessage(key []byte, row *queue.Row, withoutRow map[uint32]bool) {
	q := c.queues[row.Queue]
	if q == nil {
		withoutRow[row.Queue] = true
		return
	}

	delete(c.countedWithoutRow, row.ID)
	q.addMessage(key, row, 0 /* now */)
}

// describeQueueLosses returns a line for q's messages and one for its dead letters, if they differ from its counters.
func (c *checker) describeQueueLosses(q *checkedQueue) (losses []string) {
	compare := func(what string, counted, found int64) {
		switch {
		case found < counted:
			losses = append(losses, fmt.Sprintf("queue %q: at least %d of its %d %s", q.Name, counted-found, counted, what))
		case found > counted:
			const loss = "queue %q: the removal of at least %d %s, which have reappeared"
			losses = append(losses, fmt.Sprintf(loss, q.Name, found-counted, what))
		}
	}

	if !q.Forgotten && !c.purged[q.Num] {
		compare("messages", q.Totals.Live-q.liveWithoutRow, q.rows)
	}
	compare("dead letters", q.Totals.Dead, q.dead)
	return losses
}

// describeUncountedLosses returns a line if the tree may have lost messages that the queues' counters do not show.
func (s *treeScan) describeUncountedLosses(counted []string) []string {
	switch {
	case !s.hasBase || s.altered[schema.Queues]:
		return []string{"possibly whole queues, together with their counters: their number of messages is unknown"}
	case len(counted) == 0 && s.altered[schema.Messages]:
		return []string{"possibly messages, although no queue has fewer than it counts: their number is unknown"}
	}
	return nil
}

// describeLogLosses returns a line for each range of records that the repaired log lacks.
func describeLogLosses(result *ulog.RepairReport) (losses []string) {
	for _, gap := range result.Missing {
		count := gap.Last - gap.First + 1
		loss := fmt.Sprintf("records of the update log: LSN %d to %d (%d); each may be a message, of an unknown queue",
			gap.First, gap.Last, count)
		losses = append(losses, loss)
	}

	if result.LostEnd {
		loss := fmt.Sprintf("the end of the update log: all records after LSN %d (their number is unknown)",
			result.Last.LSN)
		losses = append(losses, loss)
	}
	return losses
}
