package checkpoint

import (
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// failureChanges holds the groups of handled failures. A batch loads them when it meets the first such failure.
type failureChanges struct {
	groups  queue.FailureGroups
	changed map[int]bool // indexes into groups
}

// countHandledFailure counts a failure that a worker has handled itself, in the group of similar failures.
func (b *batch) countHandledFailure(queueName string, failure *queue.Fields) error {
	failures := &b.failures
	if loaded := failures.changed != nil; !loaded {
		if err := failures.load(b.tx); err != nil {
			return err
		}
	}

	groupIndex := failures.groups.Add(queueName, failure)
	failures.changed[groupIndex] = true
	return nil
}

// load reads into c.groups the stored counts of the failures that workers have reported with their acks. Each group of
// similar failures has a numbered row in the table Admin.
func (c *failureChanges) load(tx *tree.Tx) error {
	c.changed = make(map[int]bool)
	for slot := range queue.MaxFailureGroups {
		key := schema.FailureGroupKey(slot)
		value, found, err := tx.Get(schema.Admin, key)
		if err != nil {
			return err
		}
		if !found {
			continue
		}

		_, group, err := schema.DecodeFailureGroup(key, value)
		if err != nil {
			return err
		}
		c.groups.Restore(slot, group)
	}
	return nil
}

// writeFailures queues a write for each changed group of the failures that workers have reported with their acks.
func (b *batch) writeFailures() {
	for slot := range b.failures.changed {
		key := schema.FailureGroupKey(slot)
		value := schema.AppendFailureGroup(nil, &b.failures.groups[slot])
		b.put(schema.Admin, key, value)
	}
}
