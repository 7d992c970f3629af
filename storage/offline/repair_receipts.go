package offline

import (
	"errors"
	"log/slog"

	"qserver/storage/checkpoint"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// lostReceiptsBound exceeds the number of receipts that the deliveries of lost records can have used.
const lostReceiptsBound = 1 << 32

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
