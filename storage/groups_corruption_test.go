package storage_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/offline"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/settings"
	"qserver/storage/tree"
)

// heldFolder returns a closed folder with the ordered groups a and b, which have two messages each. Retry a0, with ID 1, holds its
// group for a minute.
func heldFolder(t *testing.T) (dir string) {
	dir = t.TempDir()
	s := open(t, dir, storage.Options{})
	c := s.NewSession()
	for _, name := range []string{"a0", "a1", "b0", "b1"} {
		putReq(t, c, "q", inGroup(name[:1], settings.GroupOrdered, name+" "+strings.Repeat("x", 3500))) // in its row, and in a block of its own
		if name == "a0" {
			reserve(t, c, storage.ReserveOptions{})
			noErrors(t, c.Release(q, storage.Pick{}, time.Minute))
		}
	}
	c.Close()
	noErrors(t, s.Close())
	return dir
}

// wantDrained takes and acks all deliverable messages of q, whatever corruption it meets. It compares the first words
// of their bodies.
func wantDrained(t *testing.T, s *storage.Store, want string) {
	t.Helper()
	c := s.NewSession()
	defer c.Close()
	var got []string
	for range 20 {
		d, ok, err := c.Reserve(q, storage.ReserveOptions{})
		if ok {
			got = append(got, strings.Fields(string(d.Body))[0])
			ack(t, c, "q")
		} else if !errors.Is(err, storage.ErrCorrupt) {
			noErrors(t, err)
		}
	}
	slices.SortStableFunc(got, func(a, b string) int { return int(a[0]) - int(b[0]) })
	if strings.Join(got, " ") != want {
		t.Fatalf("got %q, want %s", got, want)
	}
}

func editTree(t *testing.T, dir string, edit func(tx *tree.Tx) error) {
	t.Helper()
	file, err := tree.Open(filepath.Join(dir, "tree"), tree.Options{Tables: schema.Specs()})
	noErrors(t, err)
	noErrors(t, file.Update(edit), file.Close())
}

// strayHold adds the hold of a message of group b that does not exist, as the loss of a tombstone does.
func strayHold(tx *tree.Tx) error {
	row := queue.Row{ID: 99, Due: time.Now().Add(time.Minute).UnixMilli(), More: &queue.Fields{GroupHash: queue.HashGroup("b"), GroupLimit: settings.GroupOrdered}}
	return tx.Put(schema.Holds, schema.IDKey(1, row.ID), schema.AppendHold(nil, &row))
}

// wrongKey moves a1 into the key range of group b.
func wrongKey(tx *tree.Tx) error {
	key := func(group string) []byte {
		return schema.AppendReadyKey(nil, 1, queue.OrderOf(queue.HashGroup(group), 0), 0, 2)
	}
	value, _, err := tx.Delete(schema.Messages, key("a"))
	return errors.Join(err, tx.Put(schema.Messages, key("b"), slices.Clone(value)))
}

func TestDamageBlocksNoGroup(t *testing.T) {
	for _, tt := range []struct{ damaged, before, after string }{
		{"a0", "b0 b1", "a1"},
		{"a1", "b0 b1", "a0"},
		{"b0", "b1", "a0 a1"},
		{"hold", "", "a0 a1 b0 b1"},
		{"key", "b0 b1", "a0"},
	} {
		t.Run(tt.damaged, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := heldFolder(t)
				switch tt.damaged {
				case "hold":
					editTree(t, dir, strayHold)
				case "key":
					editTree(t, dir, wrongKey)
				default:
					flip(t, filepath.Join(dir, "tree"), tt.damaged+" xxx")
				}
				s := open(t, dir, storage.Options{})
				time.Sleep(50 * time.Second)
				wantDrained(t, s, tt.before)
				time.Sleep(15 * time.Second)
				wantDrained(t, s, tt.after)
			})
		})
	}
}

func TestPurgeOfDamagedRetryRemovesItsHold(t *testing.T) {
	dir := heldFolder(t)
	flip(t, filepath.Join(dir, "tree"), "a0 xxx")
	s := open(t, dir, storage.Options{})
	_, err := s.Purge(q)
	noErrors(t, err, s.Checkpoint(t.Context()), s.Close())
	wantChecked(t, dir, map[string]int64{"q": 0}, -1)
}

// The retry's row is corrupted after the move was logged, and before a checkpoint applies it.
func TestMoveOfDamagedRetryRemovesItsHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := heldFolder(t)
		s := openManual(t, dir, storage.Options{})
		_, err := storage.Move(s, storage.Delayed, "q", "other", []uint64{1}, 1)
		noErrors(t, err, storage.WriteAndSync(s), storage.Abandon(s))
		flip(t, filepath.Join(dir, "tree"), "a0 xxx")
		noErrors(t, open(t, dir, storage.Options{}).Close())
		wantChecked(t, dir, map[string]int64{"q": 3, "other": 1}, -1)
		wantDrained(t, open(t, dir, storage.Options{}), "a1 b0 b1")
	})
}

func TestCheckAndRepairOfGroups(t *testing.T) {
	for name, tt := range map[string]struct {
		edit    func(tx *tree.Tx) error
		problem string
	}{
		"stray hold":   {strayHold, "1 retries that hold an ordered group do not match its 2 holds"},
		"missing hold": {func(tx *tree.Tx) error { return tx.Discard(schema.Holds, schema.IDKey(1, 1)) }, "do not match its 0 holds"},
		"wrong hold": {func(tx *tree.Tx) error {
			return errors.Join(strayHold(tx), tx.Discard(schema.Holds, schema.IDKey(1, 1)))
		}, "do not match its 1 holds"},
		"wrong key": {wrongKey, "message 2 is stored outside its group or priority"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := heldFolder(t)
				wantChecked(t, dir, map[string]int64{"q": 4}, -1)
				editTree(t, dir, tt.edit)
				report, err := offline.Check(dir, nil)
				if noErrors(t, err); len(report.Problems) != 1 || !strings.Contains(report.Problems[0].What, tt.problem) {
					t.Fatalf("Check reports %+v, want %q", report.Problems, tt.problem)
				}
				_, err = offline.Repair(dir, false, nil, nil)
				noErrors(t, err)
				wantChecked(t, dir, map[string]int64{"q": 4}, -1)
				s := open(t, dir, storage.Options{})
				wantDrained(t, s, "b0 b1")
				time.Sleep(2 * time.Minute)
				wantDrained(t, s, "a0 a1")
			})
		})
	}
}

func TestRepairDropsTheHoldOfALostRetry(t *testing.T) {
	dir := heldFolder(t)
	flip(t, filepath.Join(dir, "tree"), "a0 xxx")
	_, err := offline.Repair(dir, false, nil, nil)
	noErrors(t, err)
	wantChecked(t, dir, map[string]int64{"q": 3}, -1)
	wantDrained(t, open(t, dir, storage.Options{}), "a1 b0 b1")
}

func TestHoldsSurvive(t *testing.T) {
	const groups = 300
	o := storage.Options{RetainAll: true, Window: 4, Memory: 1 << 20, Sync: storage.SyncNever}
	slaveOptions := o
	slaveOptions.Master = testMaster
	for name, next := range map[string]func(t *testing.T, s *storage.Store, dir string) *storage.Store{
		"restart": func(t *testing.T, s *storage.Store, dir string) *storage.Store {
			noErrors(t, s.Close())
			return open(t, dir, o)
		},
		"crash": func(t *testing.T, s *storage.Store, dir string) *storage.Store {
			crashed := t.TempDir()
			noErrors(t, os.CopyFS(crashed, os.DirFS(dir)))
			return open(t, crashed, o)
		},
		"defrag": func(t *testing.T, s *storage.Store, dir string) *storage.Store {
			noErrors(t, s.Close())
			_, _, err := offline.Defrag(dir, nil)
			noErrors(t, err)
			return open(t, dir, o)
		},
		"backup": func(t *testing.T, s *storage.Store, _ string) *storage.Store {
			path := filepath.Join(t.TempDir(), "tree")
			noErrors(t, writeSnapshot(t.Context(), s, path))
			report, err := offline.CheckSnapshot(t.Context(), path, nil)
			noErrors(t, err, storage.RenewSnapshot(path, report.Recount))
			return open(t, filepath.Dir(path), o)
		},
		"snapshot": func(t *testing.T, s *storage.Store, _ string) *storage.Store {
			dir := t.TempDir()
			noErrors(t, s.SnapshotTo(t.Context(), filepath.Join(dir, "tree")))
			slave := open(t, dir, slaveOptions)
			ship(t, s, slave, 1<<16)
			noErrors(t, slave.Promote())
			return slave
		},
		"promotion": func(t *testing.T, s *storage.Store, _ string) *storage.Store {
			slave := open(t, t.TempDir(), slaveOptions)
			ship(t, s, slave, 1<<16)
			noErrors(t, slave.Promote())
			return slave
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				s := open(t, dir, o)
				c := s.NewSession()
				for i := range 2 * groups {
					putReq(t, c, "q", inGroup(fmt.Sprint(i/2), settings.GroupOrdered, fmt.Sprint(i%2)))
				}
				for i := range groups {
					reserve(t, c, storage.ReserveOptions{})
					if noErrors(t, c.Release(q, storage.Pick{}, time.Minute), c.Commit()); i == groups/2 {
						noErrors(t, s.Checkpoint(t.Context()))
					}
				}
				synctest.Wait()

				s = next(t, s, dir)
				c = s.NewSession()
				putReq(t, c, "q", inGroup("free", 0, "free"))
				synctest.Wait()
				wantReserved(t, c, 5, "free")
				time.Sleep(2 * time.Minute)
				wantReserved(t, c, 2*groups, strings.TrimSpace(strings.Repeat("0 ", groups)))
			})
		})
	}
}
