package schema

import (
	"bytes"
	"encoding/binary"
	"errors"

	"qserver/storage/queue"
)

// The groups of handled failures are rows of the table Admin, but not part of the admin state. They have no table
// of their own, because even a format 3 file would list it together with the other lazy tables.
const failurePrefix = "failure/"

// FailureGroupKey returns the key of a group of handled failures. slot is its index in queue.FailureGroups.
func FailureGroupKey(slot int) []byte {
	return binary.BigEndian.AppendUint16([]byte(failurePrefix), uint16(slot))
}

// IsFailureGroup reports whether a row of the table Admin is a group of handled failures.
func IsFailureGroup(key []byte) bool { return bytes.HasPrefix(key, []byte(failurePrefix)) }

// AppendFailureGroup appends the value of a failure group's row: four varints, then four length-prefixed strings.
func AppendFailureGroup(buf []byte, group *queue.FailureGroup) []byte {
	buf = appendUvarints(buf, group.Key, uint64(group.Count), uint64(group.First), uint64(group.Last))
	for _, text := range [...]string{group.Queue, group.Class, group.Text, group.Error} {
		buf = appendUvarints(buf, uint64(len(text)))
		buf = append(buf, text...)
	}
	return buf
}

// DecodeFailureGroup decodes the row of a group of handled failures. slot is its index in queue.FailureGroups.
func DecodeFailureGroup(key, value []byte) (slot int, group queue.FailureGroup, err error) {
	const slotLen = 2
	slotBytes := bytes.TrimPrefix(key, []byte(failurePrefix))
	if len(slotBytes) != slotLen || binary.BigEndian.Uint16(slotBytes) >= queue.MaxFailureGroups {
		return 0, group, errors.New("failure group row: invalid slot")
	}
	slot = int(binary.BigEndian.Uint16(slotBytes))

	d := decoder{rest: value}
	group.Key = d.uvarint()
	group.Count = int64(d.uvarint())
	group.First = int64(d.uvarint())
	group.Last = int64(d.uvarint())

	group.Queue = string(d.bytes())
	group.Class = string(d.bytes())
	group.Text = string(d.bytes())
	group.Error = string(d.bytes())
	return slot, group, d.finish("failure group row")
}
