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

// arrival is the index, among the queues of a wait, of the one that delivered a message. It is negative if none did.
type arrival int

const noSourceQueue arrival = -1

// belongsTo reports whether the message is for k. It subtracts k's queues from a, so call it once for each key of the
// wait, in order.
func (a *arrival) belongsTo(k *wire.Key) bool {
	if *a < 0 || !k.Reserves() {
		return false
	}
	for range k.Queues {
		*a--
	}
	return *a < 0
}
