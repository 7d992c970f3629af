package storage_test

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/offline"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// keyedBacklog enqueues a dead, a ready and a delayed message, whose keys say so.
func keyedBacklog(k *keyTest) {
	k.add("dead", "dead")
	buryFirst(k.T, k.c, "no")
	k.add("ready", "ready")
	k.setLater("delayed", "delayed", time.Hour)
	k.ok(k.c.Commit())
}

func wantKeyedBacklog(k *keyTest) {
	k.Helper()
	k.open(storage.Options{})
	k.wantTaken("ready")
	k.wantTaken("delayed")
	k.wantFree("dead")
}

func TestCheckAndRepairOfKeys(t *testing.T) {
	const num, dead, ready = 1, 1, 2
	row := func(key string, id uint64) []byte { return schema.AppendKeyRow(nil, num, key, id) }
	for name, corruption := range map[string]func(tx *tree.Tx) error{
		"missing":     func(tx *tree.Tx) error { return tx.Discard(schema.Keys, row("ready", ready)) },
		"left over":   func(tx *tree.Tx) error { return tx.Put(schema.Keys, row("dead", dead), []byte{0}) },
		"wrong order": func(tx *tree.Tx) error { return tx.Put(schema.Keys, row("ready", ready), []byte{1}) },
		"wrong key": func(tx *tree.Tx) error {
			value, _, err := tx.Get(schema.Keys, row("ready", ready))
			return errors.Join(err, tx.Put(schema.Keys, row("dead", ready), value), tx.Discard(schema.Keys, row("ready", ready)))
		},
		"no queue": func(tx *tree.Tx) error { return tx.Put(schema.Keys, schema.AppendKeyRow(nil, 9, "a", 1), []byte{0}) },
		"invalid":  func(tx *tree.Tx) error { return tx.Put(schema.Keys, []byte("short"), nil) },
	} {
		t.Run(name, func(t *testing.T) {
			withKeys(t, func(k *keyTest) {
				keyedBacklog(k)
				k.ok(k.s.Checkpoint(k.Context()), k.s.Close())
				if r, err := offline.Repair(k.dir, false, nil, nil); err != nil || len(r.Kept)+len(r.Missing) > 0 {
					k.Fatalf("repair of a sound directory: %+v, %v", r, err)
				}
				file, err := tree.Open(datadir.TreePath(k.dir), tree.Options{Tables: schema.Specs()})
				k.ok(err)
				k.ok(file.Update(corruption), file.Close())

				report, err := offline.Check(k.dir, nil)
				if err != nil || len(report.Problems) != 1 || !strings.Contains(report.Problems[0].What, "job key") {
					k.Fatalf("Check: %+v, %v", report.Problems, err)
				}
				_, err = offline.Repair(k.dir, false, nil, nil)
				k.ok(err)
				wantChecked(k.T, k.dir, map[string]int64{"q": 2}, -1)
				wantKeyedBacklog(k)
			})
		})
	}
}

func TestKeysSurviveABackup(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		keyedBacklog(k)
		k.dir = k.TempDir()
		path := filepath.Join(k.dir, "tree")
		k.ok(writeSnapshot(k.Context(), k.s, path), k.s.Close(), storage.RenewSnapshot(path, false))
		wantKeyedBacklog(k)
	})
}

// A replica applies a retry to a cold message without reading its row.
func TestKeyInfoOnAReplica(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		id := k.add("a", "job")
		k.ok(k.c.Commit())
		dir := k.TempDir()
		slave := openSlave(k.T, dir, storage.Options{})
		ship(k.T, k.s, slave, 1<<20)
		k.ok(slave.Close(), k.c.Release(q, k.lease(), time.Hour), k.c.Commit())
		replica := &keyTest{T: k.T, s: openSlave(k.T, dir, storage.Options{})}
		replica.c = replica.s.NewSession()
		ship(k.T, k.s, replica.s, 1<<20)
		replica.wantInfo("a", id, storage.Delayed)
		if _, err := replica.c.Cancel(q, "a"); !errors.Is(err, storage.ErrReadOnly) {
			k.Fatalf("Cancel on a replica: %v", err)
		}
	})
}
