package schema

import (
	"encoding/binary"
	"errors"

	"qserver/storage/queue"
)

// DeadKey returns a dead letter's key in the table Messages. died is the LSN of the record that made it a dead letter.
func DeadKey(queueNum uint32, died, id uint64) []byte {
	return MessageKey(queueNum, queue.LaneDead, died, id)
}

// ErrorGroup counts the dead letters of a queue that have the same error class.
type ErrorGroup struct {
	Queue       uint32
	ErrorClass  uint64 // 0 is the catch-all group
	Count       uint64 // of dead letters
	First, Last int64  // Unix ms when the first and the last of them died
	Sample      uint64 // id of the last one; it may have left the group
	Text        string
}

// ErrorGroupKey returns the key of a row in the table Errors, which counts a queue's dead letters of one error class.
func ErrorGroupKey(queueNum uint32, group uint64) []byte {
	const keyLen = queueNumberLen + 8
	key := make([]byte, 0, keyLen)
	key = binary.BigEndian.AppendUint32(key, queueNum)
	return binary.BigEndian.AppendUint64(key, group)
}

// AppendErrorGroup appends the value of a row in the table Errors.
func AppendErrorGroup(buf []byte, group *ErrorGroup) []byte {
	buf = appendUvarints(buf, group.Count, uint64(group.First), uint64(group.Last), group.Sample)
	return append(buf, group.Text...)
}

// DecodeErrorGroup decodes a row of the table Errors.
func DecodeErrorGroup(key, value []byte) (ErrorGroup, error) {
	const keyLen = queueNumberLen + 8
	if len(key) != keyLen {
		return ErrorGroup{}, errors.New("error group row: wrong key length")
	}

	group := ErrorGroup{
		Queue:      binary.BigEndian.Uint32(key),
		ErrorClass: binary.BigEndian.Uint64(key[queueNumberLen:]),
	}

	d := decoder{rest: value}
	group.Count = d.uvarint()
	group.First = int64(d.uvarint())
	group.Last = int64(d.uvarint())
	group.Sample = d.uvarint()

	group.Text = string(d.rest) // the text fills the rest of the value
	d.rest = nil
	return group, d.finish("error group row")
}

// SettingsKey returns the key in the table Settings for the named queue or, if prefix is set, for all queues with
// that prefix.
func SettingsKey(prefix bool, name []byte) []byte {
	if prefix {
		return append([]byte{1}, name...)
	}
	return append([]byte{0}, name...)
}

// DecodeSettingsKey decodes a key of the table Settings. Its first byte is 0 if a queue's name follows, or 1 if a
// prefix of names does. name points into key.
func DecodeSettingsKey(key []byte) (prefix bool, name []byte, err error) {
	if len(key) == 0 || key[0] > 1 {
		return false, nil, errors.New("settings row: invalid encoding")
	}
	return key[0] == 1, key[1:], nil
}
