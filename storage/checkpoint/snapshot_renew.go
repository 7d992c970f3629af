package checkpoint

import (
	"bytes"
	"crypto/rand"
	"errors"
	"log/slog"

	"qserver/storage/schema"
	"qserver/storage/tree"
)

// Renew makes the verified snapshot at path the start of a new history, without a master or leases, and advances its
// receipt counter by receipts. With recount, the queues' counters are recomputed from their rows. Renew opens and locks
// the file itself, so the file must not be open.
func Renew(path string, receipts uint64, recount bool) error {
	f, err := Open(path, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}

	// Collect the leases to delete. Row 0 is the lease clock, which stays.
	var leaseKeys [][]byte
	err = f.View(func(v *tree.View) error {
		return v.Scan(schema.Leases, schema.LeaseKey(1), nil, func(key, _ []byte) error {
			leaseKeys = append(leaseKeys, bytes.Clone(key))
			return nil
		})
	})

	if err == nil && recount {
		if err = f.Update(func(tx *tree.Tx) error { return tx.Put(schema.Meta, schema.RecountKey, nil) }); err == nil {
			_, err = f.Recount(false)
		}
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}

	_, err = detach(path, func(tx *tree.Tx, base *schema.Base) error {
		base.Receipts += receipts
		for _, key := range leaseKeys {
			if _, _, err := tx.Delete(schema.Leases, key); err != nil {
				return err
			}
		}

		var history [16]byte
		rand.Read(history[:])
		_, _, err := tx.Delete(schema.Meta, schema.MasterKey)
		return errors.Join(err, tx.Put(schema.Meta, schema.HistoryKey, history[:]))
	})
	return err
}
