package memcache

import (
	"errors"

	"qserver/protocol/memcache/wire"
	"qserver/storage"
)

// A key such as high/or=low lists several queues. It is one key because client libraries reorder and shard the keys of
// a multi-get. They also drop a value whose key they did not ask for, so the response cannot name the queue. Commands
// on the reservation therefore accept the same list.

// withSelectedReservation calls do for the reservation that the command's key selects, in whichever of the key's queues
// has it. It returns do's error. A key with several queues needs a receipt, or the result is wire.ErrNeedsReceipt.
func (c *conn) withSelectedReservation(do func(queue []byte, selector storage.Pick) error) error {
	key := &c.cmd.Key
	if singleQueue := key.Options&wire.OptOr == 0; singleQueue {
		return do(key.Name, selectorOf(key))
	}
	if key.Receipt == 0 {
		return wire.ErrNeedsReceipt
	}

	missErr := storage.ErrNotFound
	for name := range key.Queues {
		err := do(name, selectorOf(key))
		switch {
		case errors.Is(err, storage.ErrReceiptOver):
			missErr = err // more precise than "not found", but a later queue may still have the reservation
		case errors.Is(err, storage.ErrNotFound): // try the next queue
		default:
			return err // nil on success
		}
	}

	return missErr
}

// latestInfo describes the latest of the reservations that key selects in its queues. queue is nil if there is none.
func (c *conn) latestInfo(key *wire.Key) (queue []byte, latest storage.Info, err error) {
	for name := range key.Queues {
		info, err := c.session.Info(name, selectorOf(key))
		if errors.Is(err, storage.ErrNotFound) {
			continue
		}
		if err != nil {
			return nil, latest, err
		}

		if info.Receipt > latest.Receipt { // later reservations have higher receipts
			queue = name
			latest = info
		}
	}

	return queue, latest, nil
}

// countAwaitedQueues returns the number of queues that key adds to a wait. That is 0 if key cannot wait.
func countAwaitedQueues(key *wire.Key) (count int) {
	if !key.Reserves() {
		return 0
	}

	for range key.Queues {
		count++
	}
	return count
}

// keyIndexOfQueue returns the index of the key that names one of the queues for which a text get has waited. For
// example, `get a/or=b c` waits for a, b and c, so queues 0 and 1 belong to key 0, and queue 2 to key 1. If the get has
// several keys, it overwrites c.cmd.Key.
func (c *conn) keyIndexOfQueue(get *getState, queueIndex int) int {
	last := get.keyCount - 1
	rest := get.keys
	queuesSeen := 0

	for i := range last {
		var word []byte
		word, rest = wire.CutWord(rest)
		c.cmd.Key.Parse(word, wire.GetOptions, c.srv.NoKeyOptions) // checkKeys has validated it

		queuesSeen += countAwaitedQueues(&c.cmd.Key)
		if queueIndex < queuesSeen {
			return i
		}
	}

	return last // no earlier key names the queue
}
