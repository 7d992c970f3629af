package queue

import (
	"encoding/binary"
	"errors"
	"fmt"

	"qserver/storage/settings"
)

// positionPrefix and a varint precede the kind in the head of an Op that has a Position. No Kind has this value.
const positionPrefix = 0x7f

// AppendHead appends to b the head of op's log record, which is everything but a message's body: a kind byte, then
// unsigned varints, then byte strings with their length in front. For example, the creation of queue 7, "mail", is
// "\x01\x07\x04mail". op.More holds the optional fields, and op.Count is the message's number of deliveries.
func AppendHead(b []byte, op *Op) []byte {
	// Only a message that was moved to the back of its queue has a position. It precedes the kind.
	if op.Position != 0 {
		b = append(b, positionPrefix)
		b = appendUvarints(b, op.Position)
	}
	b = append(b, byte(op.Kind))

	switch op.Kind {
	case KindCreate:
		b = appendUvarints(b, uint64(op.Queue))
		b = appendBytes(b, op.Name)
	case KindEnqueue:
		b = appendUvarints(b, uint64(op.Queue), op.ID, op.Order(), uint64(op.Flags))
		b = appendUvarints(b, uint64(op.Enqueued), relativeTime(op.Due, op.Enqueued), relativeTime(op.Expire, op.Enqueued))
		b = appendDedup(b, op)
		b = AppendFields(b, op.More)
	case KindRemove:
		b = append(b, byte(op.Reason))
		b = appendUvarints(b, uint64(op.Queue), op.ID, op.Order(), uint64(op.Size))
		b = appendUvarints(b, uint64(op.Due), uint64(op.Expire))
		if op.Reason == Failed {
			b = AppendFields(b, op.More)
		}
	case KindRelease:
		b = appendUvarints(b, uint64(op.Queue), op.ID, op.Order(), uint64(op.Count))
		b = appendUvarints(b, uint64(op.Due), uint64(op.NewDue))
		b = AppendFields(b, op.More)
	case KindReplace:
		b = appendUvarints(b, uint64(op.Queue), op.ID, op.Order(), uint64(op.Count))
		b = appendUvarints(b, uint64(op.Due), uint64(op.Flags))
		b = appendUvarints(b, uint64(op.OldSize), uint64(op.OldExpire), uint64(op.Expire))
		if op.isJobKeyUpdate() {
			b = appendDedup(b, op)
			b = AppendFields(b, op.More)
		}
	case KindPurge: // removes the messages up to ID
		b = appendUvarints(b, uint64(op.Queue), op.ID)
	case KindForget: // deletes an empty queue
		b = appendUvarints(b, uint64(op.Queue))
	case KindReceipts, KindFormat: // ID is the end of the receipts set aside, or the format's number
		b = appendUvarints(b, op.ID)
	case KindLease, KindLeaseEnd, KindLeaseClock: // ID is the message's, or the time on the lease clock
		b = appendUvarints(b, op.ID)
		b = append(b, op.Value...)
	case KindEpoch: // another node writes from here on
		b = appendUvarints(b, op.ID, op.Nonce)
	case KindCount:
		b = appendUvarints(b, uint64(op.Queue), op.ID, op.Order(), uint64(op.Count))
		b = appendUvarints(b, uint64(op.Due))
		b = AppendFields(b, op.More)
	case KindBury:
		b = appendUvarints(b, uint64(op.Queue), op.ID, op.Order(), uint64(op.Size))
		b = appendUvarints(b, uint64(op.Count), uint64(op.Due), uint64(op.Expire))
		b = AppendFields(b, op.More)
	case KindRedrive:
		b = appendUvarints(b, uint64(op.Queue), op.ID, op.Order(), uint64(op.Flags))
		b = appendUvarints(b, uint64(op.Count), uint64(op.Enqueued), uint64(op.Expire))
		b = appendUvarints(b, uint64(op.From), uint64(op.Due), op.DiedAt, op.Group)
		b = AppendFields(b, op.More)
	case KindDiscard:
		b = append(b, byte(op.Reason))
		b = appendUvarints(b, uint64(op.Queue), op.ID, op.DiedAt, op.Group)
	case KindSettings:
		prefix := byte(0)
		if op.Prefix {
			prefix = 1
		}
		b = append(b, prefix)
		b = appendBytes(b, op.Name)
		b = append(b, op.Value...)
	case KindSchedule, KindAdmin:
		b = appendBytes(b, op.Name)
		b = append(b, op.Value...)
	}
	return b
}

// relativeTime encodes t compactly as its offset from base plus one, or as 0 if t is 0. A nonzero t must not be before
// base.
func relativeTime(t, base int64) uint64 {
	if t == 0 {
		return 0
	}
	return uint64(t-base) + 1
}

func appendUvarints(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

func appendDedup(b []byte, op *Op) []byte {
	b = appendBytes(b, op.Dedup)
	if len(op.Dedup) > 0 {
		b = binary.AppendUvarint(b, uint64(op.DedupUntil))
	}
	return b
}

func appendBytes(b, s []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

var errShort = errors.New("truncated")

// DecodeHead decodes the head of a log record, as AppendHead writes it, into op. bodyLen is the length of the record's
// body in bytes. Name, Dedup and Value point into head, whereas More is a copy. An error means that the head was not
// written by this format.
func DecodeHead(head []byte, bodyLen int, op *Op) error {
	*op = Op{}
	if len(head) == 0 {
		return nil // KindSeal, which changes nothing
	}

	// The decoder returns zeros after its first error, which is checked at the end.
	d := decoder{buf: head}
	op.Kind = Kind(d.byte())
	if op.Kind == positionPrefix {
		op.Position = d.u64()
		op.Kind = Kind(d.byte())
	}

	known := d.messageOp(op, bodyLen) || d.controlOp(op)
	if !known {
		return fmt.Errorf("record of unknown kind %d", op.Kind)
	}

	if len(d.buf) != 0 {
		d.fail(fmt.Errorf("%d trailing bytes", len(d.buf)))
	}
	if d.err != nil {
		return fmt.Errorf("record of kind %d: %w", op.Kind, d.err)
	}
	return nil
}

// messageOp decodes into op the rest of a log record that adds, changes or removes one message. For any other op.Kind,
// it reads nothing and returns false. bodyLen is the size of the message body that the record carries.
//
// In every kind, Count is the message's number of delivery attempts, and More has its optional fields.
func (d *decoder) messageOp(op *Op, bodyLen int) bool {
	switch op.Kind {
	case KindEnqueue:
		d.messageRef(op)
		op.Flags = d.u32()
		op.Enqueued = d.time()
		op.Due = d.relativeTime(op.Enqueued)
		op.Expire = d.relativeTime(op.Enqueued)
		d.dedup(op)
		op.More = d.fields()
		op.Size = uint32(bodyLen)
	case KindRemove: // removes an acked, expired or deleted message
		op.Reason = Reason(d.byte())
		d.messageRef(op)
		op.Size = d.u32()
		op.Due = d.time()
		op.Expire = d.time()
		if op.Reason == Failed {
			op.More = d.fields()
		}
	case KindRelease: // puts a message back, to be delivered at NewDue
		d.messageRef(op)
		op.Count = d.u32()
		op.Due = d.time()
		op.NewDue = d.time()
		op.More = d.fields()
	case KindReplace: // gives a message a new body
		d.messageRef(op)
		op.Count = d.u32()
		op.Due = d.time()
		op.Flags = d.u32()
		op.OldSize = d.u32()
		op.OldExpire = d.time()
		op.Expire = d.time()
		op.Size = uint32(bodyLen)

		// Only an update by job key continues with a dedup ID and fields.
		if len(d.buf) > 0 {
			d.dedup(op)
			op.More = d.fields()
			if op.More == nil || op.More.Key == "" {
				d.fail(errors.New("the job key is missing"))
			}
		}
	case KindCount: // saves the number of attempts
		d.messageRef(op)
		op.Count = d.u32()
		op.Due = d.time()
		op.More = d.fields()
	case KindBury: // makes a message a dead letter
		d.messageRef(op)
		op.Size = d.u32()
		op.Count = d.u32()
		op.Due = d.time()
		op.Expire = d.time()
		op.More = d.fields()
	case KindRedrive: // makes a message ready, possibly in another queue
		d.messageRef(op)
		op.Flags = d.u32()
		op.Count = d.u32()
		op.Enqueued = d.time()
		op.Expire = d.time()
		op.From = d.u32() // the source queue
		op.Due = d.time()
		op.DiedAt = d.u64() // sequence number of the record that buried it, if any
		op.Group = d.u64()  // the class of its error
		op.More = d.fields()
		op.Size = uint32(bodyLen)
	case KindDiscard: // deletes a dead letter
		op.Reason = Reason(d.byte())
		op.Queue = d.u32()
		op.ID = d.u64()
		op.DiedAt = d.u64() // sequence number of the record that buried it
		op.Group = d.u64()  // the class of its error
	default:
		return false
	}
	return true
}

// messageRef reads the queue, ID and order by which a record names its message.
func (d *decoder) messageRef(op *Op) {
	op.Queue = d.u32()
	op.ID = d.u64()
	op.GroupHash, op.Pri = d.groupAndPriority()
}

// controlOp decodes into op the rest of a log record about a queue, a lease or the whole store. For any other op.Kind,
// it reads nothing and returns false. The kinds share op's fields, so each case says what they hold.
func (d *decoder) controlOp(op *Op) bool {
	switch op.Kind {
	case KindCreate: // creates the queue Name, with the number Queue
		op.Queue = d.u32()
		op.Name = d.bytes()
	case KindPurge: // deletes a queue's messages up to the message ID
		op.Queue = d.u32()
		op.ID = d.u64()
	case KindForget: // deletes an empty queue
		op.Queue = d.u32()
	case KindReceipts: // sets aside the receipt numbers below ID for deliveries
		op.ID = d.u64()
	case KindFormat: // switches the log to the format version ID
		op.ID = d.u64()
		if op.ID < Format3 || op.ID > NewestFormat {
			d.fail(fmt.Errorf("unknown format %d", op.ID))
		}
	case KindLease: // saves Value as the lease on the message ID
		op.ID = d.u64()
		op.Value = d.rest()
		if _, err := DecodeLease(op.ID, op.Value); err != nil {
			d.fail(err)
		}
	case KindLeaseEnd, KindLeaseClock: // ID is the message whose lease ends, or the lease clock's time, respectively
		op.ID = d.u64()
	case KindEpoch: // a new master begins the epoch numbered ID
		op.ID = d.u64()
		op.Nonce = d.u64()
	case KindSettings: // saves Value as the settings of the queue, or the prefix of queue names, in Name
		op.Prefix = d.byte() != 0
		op.Name = d.bytes()
		op.Value = d.rest()
		if _, err := settings.Decode(op.Value); err != nil {
			d.fail(err)
		}
	case KindAdmin: // sets the key Name to Value in the admin API's replicated map
		op.Name = d.bytes()
		op.Value = d.rest()
	case KindSchedule: // saves Value as the recurring job Name, or deletes the job if Value is empty
		op.Name = d.bytes()
		op.Value = d.rest()
		if len(op.Value) > 0 {
			if _, err := DecodeSchedule("", op.Value); err != nil {
				d.fail(err)
			}
		}
	default:
		return false
	}
	return true
}

// decoder reads the fields of a head; after its first error it returns zeros.
type decoder struct {
	buf []byte
	err error
}

func (d *decoder) u64() uint64 {
	v, n := binary.Uvarint(d.buf)
	if n <= 0 {
		d.fail(errShort)
		return 0
	}
	d.buf = d.buf[n:]
	return v
}

func (d *decoder) u32() uint32 {
	v := d.u64()
	if v > 1<<32-1 {
		d.fail(errors.New("number exceeds 32 bits"))
		return 0
	}
	return uint32(v)
}

// groupAndPriority reads a message's group hash and priority, which OrderOf has packed into one number.
func (d *decoder) groupAndPriority() (groupHash uint64, pri uint32) {
	return SplitOrder(d.u64())
}

func (d *decoder) time() int64 {
	v := d.u64()
	if v > 1<<62 {
		d.fail(errors.New("time out of range"))
		return 0
	}
	return int64(v)
}

// relativeTime reads a time that is encoded relative to base.
func (d *decoder) relativeTime(base int64) int64 {
	v := d.time()
	if v == 0 {
		return 0
	}
	return base + v - 1
}

func (d *decoder) byte() byte {
	if len(d.buf) == 0 {
		d.fail(errShort)
		return 0
	}
	c := d.buf[0]
	d.buf = d.buf[1:]
	return c
}

func (d *decoder) bytes() []byte {
	n := d.u64()
	if n > uint64(len(d.buf)) {
		d.fail(errShort)
		return nil
	}
	s := d.buf[:n:n]
	d.buf = d.buf[n:]
	return s
}

func (d *decoder) dedup(op *Op) {
	op.Dedup = d.bytes()
	if len(op.Dedup) > 0 {
		op.DedupUntil = d.time()
	}
}

// rest consumes and returns the remaining bytes, or nil if there are none.
func (d *decoder) rest() []byte {
	if len(d.buf) == 0 {
		return nil
	}
	s := d.buf
	d.buf = nil
	return s
}

// fields decodes the block of fields that is left.
func (d *decoder) fields() *Fields {
	f, err := DecodeFields(d.rest())
	if err != nil {
		d.fail(err)
	}
	return f
}

func (d *decoder) fail(err error) {
	if d.err == nil {
		d.err = err
	}
	d.buf = nil
}
