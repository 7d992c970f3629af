package tally

// An Order checks the deliveries of ordered message groups, each of which has one producer. Its zero value is ready.
// One goroutine may call Assign while another calls Deliver.
type Order struct {
	groups     map[int]int // by message
	deliveries []delivery
	restarts   int
}

type delivery struct{ messageID, restarts int }

// Assign puts a message into a group. id is its number from [Tally.Next].
func (o *Order) Assign(id, group int) {
	if o.groups == nil {
		o.groups = make(map[int]int)
	}
	o.groups[id] = group
}

// Deliver records a delivery for Check, which ignores it if the message is in no group.
func (o *Order) Deliver(id int) {
	o.deliveries = append(o.deliveries, delivery{messageID: id, restarts: o.restarts})
}

// Restart records a crash. It may undo the last acks, so each group may resume at an earlier message.
func (o *Order) Restart() { o.restarts++ }

// Check verifies that each group's messages were delivered in the order of their enqueues. It returns how many
// deliveries it checked, and how many of them were wrong: they skipped a message of their group, or went back without a
// restart. It must not run concurrently with other methods.
func (o *Order) Check(t *Tally) (checked, wrong int) {
	t.mu.Lock()
	defer t.mu.Unlock()

	positions := o.positionsLocked(t)

	// Compare each delivery with the previous one of its group.
	type progress struct{ position, restarts int }
	reached := make(map[int]progress)
	for _, delivered := range o.deliveries {
		position, tracked := positions[delivered.messageID]
		if !tracked {
			continue
		}

		group := o.groups[delivered.messageID]
		last := reached[group]

		checked++
		skipped := position > last.position+1
		wentBack := position < last.position && delivered.restarts == last.restarts
		if skipped || wentBack {
			wrong++
		}

		reached[group] = progress{position: position, restarts: delivered.restarts}
	}
	return checked, wrong
}

// positionsLocked returns each message's position in its group, from 1. It leaves out those whose enqueue was not
// acknowledged, which may not exist. The caller must hold t.mu.
func (o *Order) positionsLocked(t *Tally) map[int]int {
	positions := make(map[int]int)
	groupSizes := make(map[int]int)

	for id, msg := range t.messages {
		group, inGroup := o.groups[id]
		if !inGroup || msg.acknowledged.IsZero() {
			continue
		}

		groupSizes[group]++
		positions[id] = groupSizes[group]
	}
	return positions
}
