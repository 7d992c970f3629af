package schema

import (
	"bytes"
	"encoding/binary"
)

// Each unfinished batch is a row of the table Admin, but not part of the admin state. queue.AppendBatch encodes it.
const batchPrefix = "batch/"

// BatchKey returns the key of the batch with this ID.
func BatchKey(id uint64) []byte { return binary.BigEndian.AppendUint64([]byte(batchPrefix), id) }

// IsBatch reports whether a row of the table Admin is a batch.
func IsBatch(key []byte) bool { return bytes.HasPrefix(key, []byte(batchPrefix)) }
