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

// AppendDedupHash appends the value of a row in the table DedupHashes: the time until which the hash is remembered.
func AppendDedupHash(buf []byte, row DedupHashRow) []byte {
	return binary.AppendUvarint(buf, uint64(row.Until))
}

// DecodeDedupHash decodes a row of the table DedupHashes.
func DecodeDedupHash(key, value []byte) (row DedupHashRow, err error) {
	if len(key) != len(row.Hash) {
		return row, errors.New("dedup hash row: wrong key length")
	}

	d := decoder{rest: value}
	row.Hash = queue.DedupHash(key)
	row.Until = int64(d.uvarint())
	return row, d.finish("dedup hash row")
}
