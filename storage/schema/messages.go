package schema

import (
	"encoding/binary"
	"errors"

	"qserver/internal/bulk"
	"qserver/storage/queue"
)

// MessageKey returns the key of a message of queue q in the table Messages. order is the result of queue.OrderOf in the
// ready lane, the due time in the delayed lane, and the LSN of the burial in the dead lane. For a ready message that
// has a position, use AppendReadyKey.
func MessageKey(q uint32, lane queue.TreeLane, order, id uint64) []byte {
	b := make([]byte, 0, 21)
	b = append(binary.BigEndian.AppendUint32(b, q), byte(lane))
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, order), id)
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
	return binary.BigEndian.Uint64(key[5:]), binary.BigEndian.Uint64(key[len(key)-8:]), nil
}

// PlaceInOrder returns the number that sorts a valid key among those of the same order: the position if it has one, otherwise the ID.
func PlaceInOrder(key []byte) uint64 { return binary.BigEndian.Uint64(key[13:]) }

// NeedsIDRow reports whether the message with this key has a row in the table IDs: it is delayed, is dead, or has a
// position.
func NeedsIDRow(key []byte) bool {
	return LaneOf(key) != queue.LaneReady || len(key) == positionedKeyLen
}

// AppendReadyKey appends the key of a message in the ready lane. position is 0 if it has none.
func AppendReadyKey(b []byte, q uint32, order, position, id uint64) []byte {
	b = append(binary.BigEndian.AppendUint32(b, q), byte(queue.LaneReady))
	b = binary.BigEndian.AppendUint64(b, order)
	if position != 0 {
		b = binary.BigEndian.AppendUint64(b, position)
	}
	return binary.BigEndian.AppendUint64(b, id)
}

var errMessageKey = errors.New("message row: wrong key length")

// LaneOf returns the lane of a valid message key.
func LaneOf(key []byte) queue.TreeLane { return queue.TreeLane(key[4]) }

// MaxMessageOverhead is the maximum size in bytes of a message's key and value, excluding its body and fields.
const MaxMessageOverhead = 21 + 6*10

// hasFields is set in a row's flags if encoded fields precede the body. The lower 32 bits are the client's flags.
const hasFields = 1 << 32

// AppendMessageKey appends the key under which row belongs: in the delayed lane while it has a due time, past or not.
func AppendMessageKey(b []byte, row *queue.Row) []byte {
	var lane queue.TreeLane
	var sortKey uint64
	switch {
	case row.Died != 0:
		lane, sortKey = queue.LaneDead, row.Died
	case row.Due != 0:
		lane, sortKey = queue.LaneDelayed, uint64(row.Due)
	default:
		return AppendReadyKey(b, row.Queue, row.Order(), row.Position(), row.ID)
	}

	b = binary.BigEndian.AppendUint32(b, row.Queue)
	b = append(b, byte(lane))
	b = binary.BigEndian.AppendUint64(b, sortKey)
	return binary.BigEndian.AppendUint64(b, row.ID)
}

// TimeKeys are the keys of a message's rows in the time table.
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
func LaneGroup(q uint32, lane queue.TreeLane) []byte {
	return append(binary.BigEndian.AppendUint32(make([]byte, 0, 5), q), byte(lane))
}

// MessageKeys is PossibleKeys for a message without a position or a group.
//
// Deprecated: Use PossibleKeys.
func MessageKeys(q, pri uint32, due int64, id uint64) [][]byte {
	return PossibleKeys(q, uint64(pri), 0, due, id)
}

// PossibleKeys returns the keys under which a live message may be stored, the most likely first. A message with a
// due time is in the delayed lane until a checkpoint moves it to the ready lane.
func PossibleKeys(q uint32, order, position uint64, due int64, id uint64) [][]byte {
	ready := AppendReadyKey(make([]byte, 0, positionedKeyLen), q, order, position, id)
	if due == 0 {
		return [][]byte{ready}
	}
	return [][]byte{MessageKey(q, queue.LaneDelayed, uint64(due), id), ready}
}

// AppendMessage appends the value of a message's row to b. All numbers are unsigned varints:
//
//	order, flags, deliveries, enqueue time, due time, expiry time
//	the length of the optional fields, and those fields    (only with hasFields)
//	the body, or only its size if the table Bodies has it  (bodyApart)
func AppendMessage(b []byte, r *queue.Row) []byte {
	flags := uint64(r.Flags) // the lower 32 bits are the client's
	if r.More != nil {
		flags |= hasFields
	}
	if r.Apart {
		flags |= bodyApart
	}

	b = appendUvarints(b, r.Order(), flags, uint64(r.Deliveries))
	b = appendUvarints(b, uint64(r.Enqueued), uint64(r.Due), uint64(r.Expire))
	if r.More != nil {
		fields := queue.AppendFields(make([]byte, 0, 128), r.More)
		b = appendUvarints(b, uint64(len(fields)))
		b = append(b, fields...)
	}

	if r.Apart {
		return appendUvarints(b, uint64(r.Size))
	}
	return bulk.Append(b, r.Body)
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

	r := queue.Row{ID: id, Queue: binary.BigEndian.Uint32(key)}
	if LaneOf(key) == queue.LaneDead {
		r.Died = sortKey // the LSN of the log record that made it a dead letter
	}

	d := decoder{rest: value}
	groupAndPriority := d.uvarint()
	_, r.Pri = queue.SplitOrder(groupAndPriority) // the group is also among the optional fields
	flags := d.uvarint()
	r.Flags = uint32(flags)
	r.Deliveries = uint32(d.uvarint())
	r.Enqueued = int64(d.uvarint())
	r.Due = int64(d.uvarint())
	r.Expire = int64(d.uvarint())

	if flags&hasFields != 0 {
		r.More = d.messageFields()
	} else {
		r.More = fieldsFromKey(key)
	}

	r.Apart = flags&bodyApart != 0
	if r.Apart {
		r.Size = uint32(d.uvarint())
	} else {
		r.Body = d.rest
		r.Size = uint32(len(r.Body))
		d.rest = nil
	}
	return r, d.finish("message row")
}

// fieldsFromKey returns the one optional field that a valid key may contain, the position, or nil if it has none. It
// matters only with NoMessage, because a real value repeats the position among its own fields.
func fieldsFromKey(key []byte) *queue.Fields {
	if len(key) != positionedKeyLen {
		return nil
	}
	return &queue.Fields{Position: PlaceInOrder(key)}
}

// TimeKey is the key of a row in the table Times.
func TimeKey(k queue.TimeKey) []byte { return AppendTimeKey(make([]byte, 0, 17), k) }

// AppendTimeKey appends a TimeKey.
func AppendTimeKey(b []byte, k queue.TimeKey) []byte {
	b = binary.BigEndian.AppendUint64(b, uint64(k.At))
	return append(binary.BigEndian.AppendUint64(b, k.ID), byte(k.Kind))
}

// AppendTime appends the value of a message's due or expiry timer in the table Times. All numbers are varints:
//
//	queue, group and priority (Order), body size, due time
//	stamp     the ID by which purges judge the message; by default its own ID
//	position  its sort key after a move to the back of its queue; by default 0
func AppendTime(b []byte, row *queue.Row) []byte {
	b = appendUvarints(b, uint64(row.Queue), row.Order(), uint64(row.Size), uint64(row.Due))

	// Omit trailing numbers that have their default values.
	stamp := row.Stamp()
	if row.Position() != 0 {
		b = appendUvarints(b, stamp, row.Position())
	} else if stamp != row.ID {
		b = appendUvarints(b, stamp)
	}
	return b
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

	timer := queue.TimeRow{TimeKey: queue.TimeKey{
		At:   int64(binary.BigEndian.Uint64(key)),
		ID:   binary.BigEndian.Uint64(key[8:]),
		Kind: queue.TimeKind(key[16]),
	}}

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
