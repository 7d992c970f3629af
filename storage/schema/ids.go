package schema

import (
	"encoding/binary"
	"errors"

	"qserver/storage/queue"
)

// Delayed messages are sorted by due time and dead letters by the LSN of their burial, so an ID is not enough to
// find them. The table IDs maps each such ID to its key. It does the same for ready messages that went to the back
// of their queue.

// IDKey returns the key of a row in the table IDs, which finds a message by its queue and ID.
func IDKey(queueNum uint32, id uint64) []byte {
	const keyLen = queueNumberLen + 8
	return AppendIDKey(make([]byte, 0, keyLen), queueNum, id)
}

// AppendIDKey appends the key of a row in the table IDs, which finds a message by its queue and ID.
func AppendIDKey(buf []byte, queueNum uint32, id uint64) []byte {
	buf = binary.BigEndian.AppendUint32(buf, queueNum)
	return binary.BigEndian.AppendUint64(buf, id)
}

// DecodeIDKey splits a key of the table IDs into the queue number and the message ID.
func DecodeIDKey(key []byte) (queueNum uint32, id uint64, err error) {
	const keyLen = queueNumberLen + 8
	if len(key) != keyLen {
		return 0, 0, errors.New("id row: wrong key length")
	}

	queueNum = binary.BigEndian.Uint32(key)
	id = binary.BigEndian.Uint64(key[queueNumberLen:])
	return queueNum, id, nil
}

// AppendID appends the value of a row in the table IDs: the message's lane, its order and, if it has one, its position.
// messageKey must be a valid key of the table Messages.
func AppendID(buf, messageKey []byte) []byte {
	lane := messageKey[queueNumberLen]
	order := binary.BigEndian.Uint64(messageKey[queueAndLaneLen:])

	buf = append(buf, lane)
	buf = binary.AppendUvarint(buf, order)
	if len(messageKey) == positionedKeyLen {
		buf = binary.AppendUvarint(buf, PlaceInOrder(messageKey))
	}
	return buf
}

// DecodeID decodes a row of the index by ID, and returns the message's key in the table Messages.
//
//	key:    queue[4], ID[8]
//	value:  lane[1]   ready, delayed or dead
//	        order     varint: sorts the lane (see MessageKey)
//	        position  varint: only for a ready message that was sent to the back of its queue
func DecodeID(key, value []byte) (messageKey []byte, err error) {
	queueNum, id, err := DecodeIDKey(key)
	if err != nil || len(value) == 0 {
		return nil, errors.Join(err, errNoLane)
	}

	d := decoder{rest: value[1:]}
	lane := queue.TreeLane(value[0])
	order := d.uvarint()

	if lane == queue.LaneReady && len(d.rest) > 0 {
		position := d.uvarint()
		messageKey = AppendReadyKey(nil, queueNum, order, position, id)
	} else {
		messageKey = MessageKey(queueNum, lane, order, id)
	}
	return messageKey, d.finish("id row")
}

var errNoLane = errors.New("id row: the lane is missing")
