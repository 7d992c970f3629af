package schema

import (
	"fmt"

	"qserver/storage/queue"
	"qserver/storage/ulog"
)

// DecodeOp decodes a log record whose checksum has been verified. Such a record is not corrupt, so if it can't be
// decoded, a newer version wrote it: the error wraps ulog.ErrNewerFormat.
func DecodeOp(record *ulog.Record, op *queue.Op) error {
	if err := queue.DecodeHead(record.Head, len(record.Body), op); err != nil {
		return fmt.Errorf("LSN %d of the update log: %w (%w)", record.LSN, ulog.ErrNewerFormat, err)
	}
	return nil
}
