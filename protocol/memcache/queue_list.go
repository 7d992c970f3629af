package memcache

import (
	"errors"

	"qserver/protocol/memcache/wire"
	"qserver/storage"
)

// A key such as high/or=low lists several queues. It is one key because client libraries reorder and shard the keys of
// a multi-get. They also drop a value whose key they did not ask for, so the response cannot name the queue. Commands
// on the reservation therefore accept the same list.

// onReservation calls do for the reservation that the command's key selects, in whichever of the key's queues has it.
// It returns do's error. A key with several queues needs a receipt, or the result is wire.ErrNeedsReceipt.
func (c *conn) onReservation(do func(queue []byte, p storage.Pick) error) error {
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

// noSourceQueue takes the place of the index of the queue that has ended a wait, if there was no wait.
const noSourceQueue = -1

// queueRange is the part of a wait's list of queues that belongs to one key. For `get a/or=b c`, the list is a, b, c,
// and the ranges are [0, 2) and [2, 3). The zero value precedes the first key.
type queueRange struct{ start, end int }

// next returns the range of k, the key after that of r. It is empty if k cannot wait.
func (r queueRange) next(k *wire.Key) queueRange {
	end := r.end
	if k.Reserves() {
		for range k.Queues {
			end++
		}
	}
	return queueRange{start: r.end, end: end}
}

func (r queueRange) contains(index int) bool { return r.start <= index && index < r.end }
