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

// AppendFailureGroup appends the value of a group's row.
func AppendFailureGroup(b []byte, g *queue.FailureGroup) []byte {
	b = appendUvarints(b, g.Key, uint64(g.Count), uint64(g.First), uint64(g.Last))
	for _, s := range [...]string{g.Queue, g.Class, g.Text, g.Error} {
		b = append(appendUvarints(b, uint64(len(s))), s...)
	}
	return b
}

// DecodeFailureGroup decodes a group's row.
func DecodeFailureGroup(key, b []byte) (slot int, g queue.FailureGroup, err error) {
	key = bytes.TrimPrefix(key, []byte(failurePrefix))
	if len(key) != 2 || binary.BigEndian.Uint16(key) >= queue.MaxFailureGroups {
		return 0, g, errors.New("failure group row: invalid slot")
	}
	d := decoder{rest: b}
	g.Key = d.uvarint()
	g.Count = int64(d.uvarint())
	g.First = int64(d.uvarint())
	g.Last = int64(d.uvarint())
	g.Queue = string(d.bytes())
	g.Class = string(d.bytes())
	g.Text = string(d.bytes())
	g.Error = string(d.bytes())
	return int(binary.BigEndian.Uint16(key)), g, d.finish("failure group row")
}
