package schema

import (
	"encoding/binary"
	"errors"

	"qserver/storage/queue"
)

// DeadKey is the key of a dead letter: its queue, the LSN of the record that made it one, and its id.
func DeadKey(q uint32, died, id uint64) []byte { return MessageKey(q, queue.LaneDead, died, id) }

// ErrorGroup counts the dead letters of a queue that have the same error class.
type ErrorGroup struct {
	Queue       uint32
	Group       uint64 // 0 is the catch-all group
	Count       uint64 // of dead letters
	First, Last int64  // Unix ms when the first and the last of them died
	Sample      uint64 // id of the last one; it may have left the group
	Text        string
}

// ErrorGroupKey is the key of a row in the table Errors.
func ErrorGroupKey(q uint32, group uint64) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(make([]byte, 0, 12), q), group)
}

// AppendErrorGroup appends the value of a row in the table Errors.
func AppendErrorGroup(b []byte, g *ErrorGroup) []byte {
	b = appendUvarints(b, g.Count, uint64(g.First), uint64(g.Last), g.Sample)
	return append(b, g.Text...)
}

// DecodeErrorGroup decodes a row of the table Errors.
func DecodeErrorGroup(key, b []byte) (ErrorGroup, error) {
	if len(key) != 12 {
		return ErrorGroup{}, errors.New("error group row: wrong key length")
	}
	g := ErrorGroup{Queue: binary.BigEndian.Uint32(key), Group: binary.BigEndian.Uint64(key[4:])}
	d := decoder{rest: b}
	g.Count = d.uvarint()
	g.First = int64(d.uvarint())
	g.Last = int64(d.uvarint())
	g.Sample = d.uvarint()
	g.Text = string(d.rest)
	d.rest = nil
	return g, d.finish("error group row")
}

// SettingsKey returns the key in the table Settings for the named queue or, if prefix is set, for all queues with
// that prefix.
func SettingsKey(prefix bool, name []byte) []byte {
	if prefix {
		return append([]byte{1}, name...)
	}
	return append([]byte{0}, name...)
}

// DecodeSettingsKey is the reverse of SettingsKey; name points into key.
func DecodeSettingsKey(key []byte) (prefix bool, name []byte, err error) {
	if len(key) == 0 || key[0] > 1 {
		return false, nil, errors.New("settings row: invalid encoding")
	}
	return key[0] == 1, key[1:], nil
}
