package schema

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"

	"qserver/storage/queue"
)

// The table Keys has a row for each live message that has a job key. The row leaves out what changes while a message stays in its queue,
// such as its lane, which the table IDs has. The hash may collide, because a reader compares the key in the message.

const (
	keyPrefixLen = 4 + 8
	keyRowLen    = keyPrefixLen + 8
)

// HasKeyRow reports whether a message has a row in the table Keys: it has a job key, and is not a dead letter.
func HasKeyRow(row *queue.Row) bool {
	hasJobKey := row.More != nil && row.More.Key != ""
	return hasJobKey && row.Died == 0
}

// AppendKeyRow appends the key of a row in the table Keys. The rows of one job key are sorted by descending ID.
func AppendKeyRow(buf []byte, queueNum uint32, jobKey string, id uint64) []byte {
	const hashLen = 8
	hash := sha256.Sum256([]byte(jobKey))

	buf = binary.BigEndian.AppendUint32(buf, queueNum)
	buf = append(buf, hash[:hashLen]...)
	return binary.BigEndian.AppendUint64(buf, ^id) // inverted, so that the newest sorts first
}

// HashOfKeyRow returns a hash of the queue and the job key of a row in the table Keys, given the row's key.
func HashOfKeyRow(rowKey []byte) uint64 {
	queueNum := uint64(binary.BigEndian.Uint32(rowKey))
	return binary.BigEndian.Uint64(rowKey[4:]) ^ queueNum<<32 ^ queueNum
}

// AppendKeyValue appends the value of a message's row in the table Keys.
func AppendKeyValue(buf []byte, row *queue.Row) []byte { return binary.AppendUvarint(buf, row.Order()) }

// DecodeKeyRow decodes a row of the table Keys, which indexes messages by their job key.
//
//	rowKey:  queue[4], hash of the job key[8], message ID[8] with its bits inverted, so that the newest sorts first
//	value:   the message's group and priority, as one varint
func DecodeKeyRow(rowKey, value []byte) (queueNum uint32, id, groupAndPriority uint64, err error) {
	if len(rowKey) != keyRowLen {
		return 0, 0, 0, errors.New("job key row: wrong key length")
	}

	queueNum = binary.BigEndian.Uint32(rowKey)
	invertedID := binary.BigEndian.Uint64(rowKey[keyPrefixLen:])
	id = ^invertedID

	d := decoder{rest: value}
	groupAndPriority = d.uvarint()
	return queueNum, id, groupAndPriority, d.finish("job key row")
}
