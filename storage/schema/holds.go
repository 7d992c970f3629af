package schema

import (
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// At startup the server does not read delayed messages, but it must know which ordered groups are waiting for a
// retry. The table Holds lists those retries under their IDKey.

// HasHold reports whether the message under key has a row in the table Holds.
func HasHold(key []byte, row *queue.Row) bool {
	blocksGroup := row.More != nil && row.More.Holds
	return blocksGroup && LaneOf(key) == queue.LaneDelayed
}

// AppendHold appends the value of a message's row in the table Holds. HasHold must be true of the message.
func AppendHold(buf []byte, row *queue.Row) []byte {
	return appendUvarints(buf, row.More.GroupHash, row.Stamp(), uint64(row.Due), row.More.GroupLimit.Number())
}

// DecodeHold decodes a row of the table Holds, which lists the retries that ordered message groups are waiting for.
func DecodeHold(key, value []byte) (hold queue.Hold, err error) {
	hold.Queue, hold.ID, err = DecodeIDKey(key)
	if err != nil {
		return hold, err
	}

	d := decoder{rest: value}
	hold.GroupHash = d.uvarint()
	hold.Stamp = d.uvarint()
	hold.Due = int64(d.uvarint())
	hold.Limit, err = settings.GroupLimitOf(d.uvarint())
	if err != nil {
		return hold, err
	}

	return hold, d.finish("hold row")
}
