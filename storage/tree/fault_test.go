package tree_test

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/testdisk"
	"qserver/storage/tree"
)

// With any one page unreadable, an operation either is right or fails with an I/O error, and nothing is lost.
func TestFailedReadIsAnIOError(t *testing.T) {
	path := filepath.Join(t.TempDir(), "tree")
	systemPage := int64(os.Getpagesize())
	tr := open(t, path, tree.Options{PageSize: int(systemPage)})
	tr.StressRuns()
	if err := tr.Update(func(x *tree.Tx) error { return x.Pack() }); err != nil {
		t.Fatal(err)
	}
	rows := model{}
	for r := rand.New(rand.NewPCG(1, 2)); len(rows) < 300; {
		if err := randomUpdate(tr, rows, r); err != nil {
			t.Fatal(err)
		}
	}

	operations := map[string]func() error{
		"scan that skips corruption": func() error {
			got := model{}
			err := tr.View(func(v *tree.View) error {
				for table := range tables {
					add := func(k, value []byte) error { got[rowKey(table, k)] = string(value); return nil }
					_ = v.ScanIntact(table, nil, nil, add, func(*tree.CorruptError) {})
				}
				return nil
			})
			if err == nil && !maps.Equal(got, rows) {
				return fmt.Errorf("%d rows of %d", len(got), len(rows))
			}
			return err
		},
		"verify": func() error { return tr.VerifyRows(func(_, _ int64) error { return nil }) },
		"copy":   func() error { return tr.CopyFile(tr.View, path+".copy", nil) },
		"export": func() error {
			return tr.View(func(v *tree.View) error { _, err := v.WriteTo(io.Discard); return err })
		},
	}

	failures := map[string]int{}
	size, _ := tr.Size()
	for offset := 2 * systemPage; offset < size; offset += systemPage {
		heal := testdisk.FailMappedReads(t, path, offset, 1)
		for name, operation := range operations {
			err := operation()
			if err == nil {
				continue
			}

			failures[name]++
			place := fmt.Sprintf("%s at offset %d:", path, offset)
			if !errors.Is(err, syscall.EIO) || isDamage(err) || !strings.Contains(err.Error(), place) {
				t.Errorf("%s: got %v; want an I/O error in %s", name, err, place)
			}
		}
		heal()
	}
	if len(failures) != len(operations) {
		t.Errorf("got the failures %v; want some for every operation", failures)
	}

	heal := testdisk.FailMappedReads(t, path, 2*systemPage, size)
	_, mergeErr := tr.Merge(1 << 20)
	updateErr := tr.Update(func(x *tree.Tx) error { return x.Put(messages, key(9, 9), nil) })
	for name, err := range map[string]error{"merge": mergeErr, "update": updateErr, "shrink": tr.Shrink()} {
		if !errors.Is(err, syscall.EIO) || isDamage(err) {
			t.Errorf("%s: got %v; want an I/O error", name, err)
		}
	}
	heal()

	if err := errors.Join(randomUpdate(tr, rows, rand.New(rand.NewPCG(3, 4))), tr.Close()); err != nil {
		t.Fatalf("after the disk has recovered: %v", err)
	}
	checkFile(t, path, rows)
}

// A copy that cannot read its own output must release that file's locks, or closing it would never return.
func TestFailedReadOfACopyIsAnIOError(t *testing.T) {
	path := filepath.Join(t.TempDir(), "tree")
	tr := open(t, path, tree.Options{})
	err := tr.Update(func(x *tree.Tx) error { return x.Put(messages, key(1, 1), []byte("row")) })
	if err != nil {
		t.Fatal(err)
	}

	const pageSize = 16 << 10
	for name, offset := range map[string]int64{"all pages": 0, "all but the meta pages": 2 * pageSize} {
		failOutput := func(fn func(*tree.View) error) error {
			testdisk.FailMappedReads(t, path+".copy.new", offset, 4*pageSize)
			return tr.View(fn)
		}
		if err := tr.CopyFile(failOutput, path+".copy", nil); !errors.Is(err, syscall.EIO) || isDamage(err) {
			t.Errorf("%s: got %v; want an I/O error", name, err)
		}
	}

	if err := tr.Close(); err != nil {
		t.Fatal(err)
	}
}
