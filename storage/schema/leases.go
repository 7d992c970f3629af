package schema

import (
	"encoding/binary"
	"errors"

	"qserver/storage/queue"
)

// LeaseKey returns the key of a message's row in the table Leases. The row with ID 0 has only the lease clock.
func LeaseKey(id uint64) []byte { return binary.BigEndian.AppendUint64(nil, id) }

// DecodeLease decodes a row of the table Leases.
func DecodeLease(key, value []byte) (*queue.Lease, error) {
	if len(key) != 8 {
		return nil, errors.New("lease row: wrong key length")
	}

	messageID := binary.BigEndian.Uint64(key)
	return queue.DecodeLease(messageID, value)
}
