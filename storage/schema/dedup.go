package schema

import (
	"encoding/binary"
	"errors"

	"qserver/storage/queue"
)

// DedupHashRow is a row of the table DedupHashes. Its key is Hash.
type DedupHashRow struct {
	Hash  queue.DedupHash
	Until int64 // Unix ms
}

// AppendDedupHash appends the value of r.
func AppendDedupHash(b []byte, r DedupHashRow) []byte {
	return binary.AppendUvarint(b, uint64(r.Until))
}

// DecodeDedupHash decodes a row of the table DedupHashes.
func DecodeDedupHash(key, value []byte) (r DedupHashRow, err error) {
	if len(key) != len(r.Hash) {
		return r, errors.New("dedup hash row: wrong key length")
	}
	d := decoder{rest: value}
	r = DedupHashRow{queue.DedupHash(key), int64(d.uvarint())}
	return r, d.finish("dedup hash row")
}
