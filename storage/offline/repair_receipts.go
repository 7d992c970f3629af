package offline

import (
	"errors"
	"log/slog"

	"qserver/storage/checkpoint"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
	"qserver/storage/ulog"
)

// lostReceiptsBound exceeds the number of receipts that the deliveries of lost records can have used.
const lostReceiptsBound = 1 << 32

// receiptsInLog returns the end of the receipts that the log in dir has set aside after the checkpoint base, or 0.
func receiptsInLog(dir string, disk ulog.FS, base *schema.Base) (end uint64, err error) {
	_, err = ulog.Check(dir, disk, base.Position, base.Place, func(record *ulog.Record) error {
		var op queue.Op
		if record.Gap == 0 && schema.DecodeOp(record, &op) == nil && op.Kind == queue.KindReceipts {
			end = max(end, op.ID)
		}
		return nil
	})
	return end, err
}

// skipReceipts advances the receipts of the tree at path far beyond both its own and inLog. It creates a missing tree.
//
// A worker may still hold a receipt that a lost record has issued. If that number were used again, its ack would delete
// another job. The skip must precede the replacement of any file, because nothing afterwards shows that it is due.
func skipReceipts(path string, inLog uint64) error {
	file, err := checkpoint.Open(path, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}

	base := file.Base()
	base.Receipts = max(base.Receipts, inLog) + lostReceiptsBound
	value := schema.AppendBase(nil, &base)

	err = file.Update(func(tx *tree.Tx) error {
		return errors.Join(tx.Put(schema.Meta, schema.BaseKey, value), tx.Put(schema.MetaCopy, schema.BaseKey, value))
	})
	return errors.Join(err, file.Close())
}
