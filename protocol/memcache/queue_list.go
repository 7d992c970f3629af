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
func (c *conn) withSelectedReservation(do func(queue []byte, p storage.Pick) error) error {
	k := &c.cmd.Key
	if k.Options&wire.OptOr == 0 {
		return do(k.Name, pick(k))
	}
	if k.Receipt == 0 {
		return wire.ErrNeedsReceipt
	}
	missing := storage.ErrNotFound
	for name := range k.Queues {
		switch err := do(name, pick(k)); {
		case errors.Is(err, storage.ErrReceiptOver):
			missing = err
		case !errors.Is(err, storage.ErrNotFound):
			return err
		}
	}
	return missing
}

// latestInfo describes the latest of the reservations that k selects in its queues. queue is nil if there is none.
func (c *conn) latestInfo(k *wire.Key) (queue []byte, latest storage.Info, err error) {
	for name := range k.Queues {
		switch i, err := c.session.Info(name, pick(k)); {
		case errors.Is(err, storage.ErrNotFound):
		case err != nil:
			return nil, latest, err
		case i.Receipt > latest.Receipt:
			queue, latest = name, i
		}
	}
	return queue, latest, nil
}

// countAwaitedQueues returns the number of queues that k adds to a wait. That is 0 if k cannot wait.
func countAwaitedQueues(k *wire.Key) (n int) {
	if k.Reserves() {
		for range k.Queues {
			n++
		}
	}
	return n
}

// keyIndexOfQueue returns the index of the key of g that names one of the queues for which g has waited. For example,
// `get a/or=b c` waits for a, b and c, so queues 0 and 1 belong to key 0, and queue 2 to key 1. If g has several keys,
// it overwrites c.cmd.Key.
func (c *conn) keyIndexOfQueue(g *getState, queueIndex int) int {
	last := g.keyCount - 1
	rest := g.keys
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
	return last
}
