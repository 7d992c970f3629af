package schema

import (
	"encoding/binary"
	"errors"
)

// bodyApart is the bit of a message's flags that says that its row ends with the size of its body, which is in the table Bodies.
const bodyApart = 1 << 33

// AppendBodyKey appends the key of a message's row in the table Bodies.
func AppendBodyKey(buf []byte, id uint64) []byte { return binary.BigEndian.AppendUint64(buf, id) }

// DecodeBodyKey returns the message ID from a key of the table Bodies, which is 8 big-endian bytes.
func DecodeBodyKey(key []byte) (id uint64, err error) {
	if len(key) != 8 {
		return 0, errors.New("body row: wrong key length")
	}
	return binary.BigEndian.Uint64(key), nil
}
