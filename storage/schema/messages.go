package schema

import (
	"encoding/binary"
	"errors"

	"qserver/internal/bulk"
	"qserver/storage/queue"
)

// MessageKey returns the key of a message in the table Messages. order is the result of queue.OrderOf in the ready
// lane, the due time in the delayed lane, and the LSN of the burial in the dead lane. For a ready message that has a
// position, use AppendReadyKey.
func MessageKey(queueNum uint32, lane queue.TreeLane, order, id uint64) []byte {
	key := make([]byte, 0, messageKeyLen)
	key = binary.BigEndian.AppendUint32(key, queueNum)
	key = append(key, byte(lane))
	key = binary.BigEndian.AppendUint64(key, order)
	return binary.BigEndian.AppendUint64(key, id)
}

// The key of a ready message that has a position has it before its ID.
const (
	messageKeyLen    = 21
	positionedKeyLen = messageKeyLen + 8
)

// DecodeMessageKey returns the order and the ID of a message. See also PlaceInOrder.
func DecodeMessageKey(key []byte) (order, id uint64, err error) {
	if len(key) != messageKeyLen && len(key) != positionedKeyLen {
		return 0, 0, errMessageKey
	}

	const idLen = 8
	order = binary.BigEndian.Uint64(key[queueAndLaneLen:])
	id = binary.BigEndian.Uint64(key[len(key)-idLen:]) // the ID comes last, after the optional position
	return order, id, nil
}

// PlaceInOrder returns the number that sorts a valid key among those of the same order: the position if it has one,
// otherwise the ID.
func PlaceInOrder(key []byte) uint64 {
	const orderLen = 8
	return binary.BigEndian.Uint64(key[queueAndLaneLen+orderLen:])
}

// NeedsIDRow reports whether the message with this key has a row in the table IDs: it is delayed, is dead, or has a
// position.
func NeedsIDRow(key []byte) bool {
	return LaneOf(key) != queue.LaneReady || len(key) == positionedKeyLen
}

// AppendReadyKey appends the key of a message in the ready lane. position is 0 if it has none.
func AppendReadyKey(buf []byte, queueNum uint32, order, position, id uint64) []byte {
	buf = binary.BigEndian.AppendUint32(buf, queueNum)
	buf = append(buf, byte(queue.LaneReady))
	buf = binary.BigEndian.AppendUint64(buf, order)
	if position != 0 {
		buf = binary.BigEndian.AppendUint64(buf, position)
	}
	return binary.BigEndian.AppendUint64(buf, id)
}

var errMessageKey = errors.New("message row: wrong key length")

// LaneOf returns the lane of a valid message key.
func LaneOf(key []byte) queue.TreeLane { return queue.TreeLane(key[queueNumberLen]) }

// MaxMessageOverhead is the maximum size in bytes of a message's key and value, excluding its body and fields.
const MaxMessageOverhead = 21 + 6*10

// hasFields is set in a row's flags if encoded fields precede the body. The lower 32 bits are the client's flags.
const hasFields = 1 << 32

// AppendMessageKey appends row's key in the table Messages to buf. The key sorts the row among its queue's ready,
// delayed or dead messages; DecodeMessage shows the layout. A live row with a due time counts as delayed, even if that
// time has passed.
func AppendMessageKey(buf []byte, row *queue.Row) []byte {
	var lane queue.TreeLane
	var sortKey uint64
	switch {
	case row.Died != 0:
		lane = queue.LaneDead
		sortKey = row.Died
	case row.Due != 0:
		lane = queue.LaneDelayed
		sortKey = uint64(row.Due)
	default:
		return AppendReadyKey(buf, row.Queue, row.Order(), row.Position(), row.ID)
	}

	buf = binary.BigEndian.AppendUint32(buf, row.Queue)
	buf = append(buf, byte(lane))
	buf = binary.BigEndian.AppendUint64(buf, sortKey)
	return binary.BigEndian.AppendUint64(buf, row.ID)
}

// TimeKeys returns the keys of a message's timers in the table Times: one for its delay and one for its expiry, if set.
func TimeKeys(row *queue.Row) (keys []queue.TimeKey) {
	if row.Due != 0 {
		keys = append(keys, queue.TimeKey{At: row.Due, ID: row.ID, Kind: queue.TimeDue})
	}
	if row.Expire != 0 {
		keys = append(keys, queue.TimeKey{At: row.Expire, ID: row.ID, Kind: queue.TimeExpire})
	}
	return keys
}

// LaneGroup returns the key prefix of all messages in one lane of a queue.
func LaneGroup(queueNum uint32, lane queue.TreeLane) []byte {
	prefix := make([]byte, 0, queueAndLaneLen)
	prefix = binary.BigEndian.AppendUint32(prefix, queueNum)
	return append(prefix, byte(lane))
}

// PossibleKeys returns the keys under which a live message may be stored, the most likely first. A message with a
// due time is in the delayed lane until a checkpoint moves it to the ready lane.
func PossibleKeys(queueNum uint32, order, position uint64, due int64, id uint64) [][]byte {
	ready := AppendReadyKey(make([]byte, 0, positionedKeyLen), queueNum, order, position, id)
	if due == 0 {
		return [][]byte{ready}
	}

	delayed := MessageKey(queueNum, queue.LaneDelayed, uint64(due), id)
	return [][]byte{delayed, ready}
}

// AppendMessage appends the value of a message's row to buf. All numbers are unsigned varints:
//
//	order, flags, deliveries, enqueue time, due time, expiry time
//	the length of the optional fields, and those fields    (only with hasFields)
//	the body, or only its size if the table Bodies has it  (bodyApart)
func AppendMessage(buf []byte, row *queue.Row) []byte {
	flags := uint64(row.Flags) // the lower 32 bits are the client's
	if row.More != nil {
		flags |= hasFields
	}
	if row.Apart {
		flags |= bodyApart
	}

	buf = appendUvarints(buf, row.Order(), flags, uint64(row.Deliveries))
	buf = appendUvarints(buf, uint64(row.Enqueued), uint64(row.Due), uint64(row.Expire))
	if row.More != nil {
		fields := queue.AppendFields(make([]byte, 0, 128), row.More)
		buf = appendUvarints(buf, uint64(len(fields)))
		buf = append(buf, fields...)
	}

	if row.Apart {
		return appendUvarints(buf, uint64(row.Size))
	}
	return bulk.Append(buf, row.Body)
}

// NoMessage is a value for DecodeMessage where only the key is of interest.
var NoMessage = make([]byte, 6)

// DecodeMessage decodes a row of the table Messages. The result's Body points into value, or is nil if the body is
// stored apart, in the table Bodies. To decode only a key, pass the placeholder NoMessage as value.
//
//	key:    queue[4]
//	        lane[1]      ready, delayed or dead
//	        sort key[8]  by lane: the group and priority, the due time, or the LSN of the death
//	        position[8]  only for a ready message that was moved to the back of its queue
//	        ID[8]
//	value:  group and priority, flags, deliveries, enqueue time, due time, expiry time (unsigned varints)
//	        the length of the optional fields (Row.More), and those fields, if the flag hasFields is set
//	        the body, or only its size if the flag bodyApart is set
func DecodeMessage(key, value []byte) (queue.Row, error) {
	sortKey, id, err := DecodeMessageKey(key)
	if err != nil {
		return queue.Row{}, err
	}

	row := queue.Row{ID: id, Queue: binary.BigEndian.Uint32(key)}
	if LaneOf(key) == queue.LaneDead {
		row.Died = sortKey // the LSN of the log record that made it a dead letter
	}

	d := decoder{rest: value}
	groupAndPriority := d.uvarint()
	_, row.Pri = queue.SplitOrder(groupAndPriority) // the group is also among the optional fields
	flags := d.uvarint()
	row.Flags = uint32(flags)
	row.Deliveries = uint32(d.uvarint())
	row.Enqueued = int64(d.uvarint())
	row.Due = int64(d.uvarint())
	row.Expire = int64(d.uvarint())

	if flags&hasFields != 0 {
		row.More = d.messageFields()
	} else {
		row.More = fieldsFromKey(key)
	}

	row.Apart = flags&bodyApart != 0
	if row.Apart {
		row.Size = uint32(d.uvarint())
	} else {
		row.Body = d.rest
		row.Size = uint32(len(row.Body))
		d.rest = nil
	}
	return row, d.finish("message row")
}

// fieldsFromKey returns the one optional field that a valid key may contain, the position, or nil if it has none. It
// matters only with NoMessage, because a real value repeats the position among its own fields.
func fieldsFromKey(key []byte) *queue.Fields {
	if len(key) != positionedKeyLen {
		return nil
	}
	return &queue.Fields{Position: PlaceInOrder(key)}
}

// TimeKey encodes the key of a due or expiry timer in the table Times.
func TimeKey(key queue.TimeKey) []byte {
	const keyLen = 8 + 8 + 1 // time, ID, kind
	return AppendTimeKey(make([]byte, 0, keyLen), key)
}

// AppendTimeKey appends the key of a timer in the table Times. It is big-endian, so that the rows sort by time.
func AppendTimeKey(buf []byte, key queue.TimeKey) []byte {
	buf = binary.BigEndian.AppendUint64(buf, uint64(key.At))
	buf = binary.BigEndian.AppendUint64(buf, key.ID)
	return append(buf, byte(key.Kind))
}

// AppendTime appends the value of a message's due or expiry timer in the table Times. All numbers are varints:
//
//	queue, group and priority (Order), body size, due time
//	stamp     the ID by which purges judge the message; by default its own ID
//	position  its sort key after a move to the back of its queue; by default 0
func AppendTime(buf []byte, row *queue.Row) []byte {
	buf = appendUvarints(buf, uint64(row.Queue), row.Order(), uint64(row.Size), uint64(row.Due))

	// Omit trailing numbers that have their default values.
	stamp := row.Stamp()
	if row.Position() != 0 {
		buf = appendUvarints(buf, stamp, row.Position())
	} else if stamp != row.ID {
		buf = appendUvarints(buf, stamp)
	}
	return buf
}

// DecodeTime decodes a row of the table Times, which is a timer for a message's expiry or for the end of its delay.
//
//	key:    At[8]     when the timer fires, Unix ms
//	        ID[8]     of the message
//	        Kind[1]   expiry, or end of the delay
//	value:  Queue     the message's queue
//	        Order     its group and priority in one number
//	        Size      of its body
//	        Due       when its delay ends, or 0; set for both kinds of timer
//	        Stamp     optional, default ID: the ID by which purges judge the message
//	        Position  optional, default 0: its sort key after a move to the back of its queue
//
// The value's numbers are unsigned varints. A purge up to ID n removes the messages with Stamp <= n. A redriven message
// keeps its ID but gets a new, higher Stamp, so that earlier purges do not apply to it.
func DecodeTime(key, value []byte) (queue.TimeRow, error) {
	const keyLen = 8 + 8 + 1 // time, ID, kind
	if len(key) != keyLen {
		return queue.TimeRow{}, errors.New("time row: wrong key length")
	}

	timer := queue.TimeRow{
		At:   int64(binary.BigEndian.Uint64(key)),
		ID:   binary.BigEndian.Uint64(key[8:]),
		Kind: queue.TimeKind(key[16]),
	}

	d := decoder{rest: value}
	timer.Queue = uint32(d.uvarint())
	groupAndPriority := d.uvarint()
	timer.GroupHash, timer.Pri = queue.SplitOrder(groupAndPriority)
	timer.Size = uint32(d.uvarint())
	timer.Due = int64(d.uvarint())

	timer.Stamp = timer.ID
	if len(d.rest) > 0 {
		timer.Stamp = d.uvarint()
	}
	if len(d.rest) > 0 {
		timer.Position = d.uvarint()
	}
	return timer, d.finish("time row")
}
