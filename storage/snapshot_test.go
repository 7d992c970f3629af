package storage_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/offline"
)

func writeSnapshot(ctx context.Context, s *storage.Store, path string) error {
	return s.Snapshot(ctx, func(p *storage.Snapshot) error {
		var tree bytes.Buffer
		if err := p.Verify(func(_, _ int64) error { return nil }); err != nil {
			return err
		}
		if n, err := p.WriteTo(&tree); err != nil || n != p.Size {
			return errors.Join(err, errors.New("the size differs"))
		}
		return os.WriteFile(path, tree.Bytes(), 0o600)
	})
}

// Each job enqueues its successor before it is acked, so at any moment a chain has one or two messages.
func TestSnapshotIsOneMoment(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{Sync: storage.SyncNever})
	ctx, stop := context.WithCancel(t.Context())
	var workers sync.WaitGroup
	defer workers.Wait()
	defer stop()
	chains := []string{"a", "b", "c"}
	for _, name := range chains {
		c, queue := s.NewSession(), []byte(name)
		put(t, c, name, "job")
		workers.Go(func() {
			defer c.Close()
			for ctx.Err() == nil {
				_, _, err := c.Reserve(queue, storage.ReserveOptions{})
				_, putErr := c.Enqueue(queue, storage.PutRequest{Body: []byte("job")})
				if err := errors.Join(err, putErr, c.Ack(queue, storage.Pick{}), c.Commit()); err != nil {
					t.Error(err)
					return
				}

				// Under the race detector, workers that never pause outrun the checkpoint, and the snapshots take minutes.
				if testmode.Race {
					time.Sleep(time.Millisecond)
				}
			}
		})
	}
	for i := range 30 {
		path := filepath.Join(t.TempDir(), "tree")
		var err error
		switch i % 3 {
		case 0:
			err = writeSnapshot(ctx, s, path)
		case 1:
			err = s.SnapshotTo(ctx, path)
		case 2: // a slave can be backed up or promoted before it gets another record
			if err = s.Checkpoint(ctx); err == nil {
				path, err = s.WriteSnapshot("", func(_, _ int64) error { return nil })
			}
		}
		if err != nil {
			t.Fatal(err)
		}
		r, err := offline.CheckSnapshot(ctx, path, nil)
		if err != nil || r.Recount || len(r.Queues) != len(chains) {
			t.Fatalf("snapshot %d: %+v, %v", i, r, err)
		}
		for _, q := range r.Queues {
			if q.Items != 1 && q.Items != 2 {
				t.Fatalf("snapshot %d has %d messages in %s", i, q.Items, q.Name)
			}
		}
	}
}

// Older releases took snapshots under load that count messages without having their rows.
func TestRenewSnapshotRecounts(t *testing.T) {
	restored := t.TempDir()
	s, err := storage.OpenPassive(t.TempDir(), storage.Options{MinFreeDisk: 1, SegmentBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	c := s.NewSession()
	defer c.Close()
	put(t, c, "q", "acked later")
	put(t, c, "q", "kept")
	lsn := s.AppliedLSN()
	get(t, c, "q")
	ack(t, c, "q")
	path := filepath.Join(restored, "tree")
	if err := storage.CopyAt(s, lsn, path); err != nil {
		t.Fatal(err)
	}
	r, err := offline.CheckSnapshot(t.Context(), path, nil)
	if err != nil || !r.Recount {
		t.Fatalf("got %+v, %v, want a recount", r, err)
	}
	if err := storage.RenewSnapshot(path, r.Recount); err != nil {
		t.Fatal(err)
	}
	wantCounts(t, open(t, restored, storage.Options{}), "q", 1, 1, 0)
}

func TestSnapshotOmitsFreePages(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	put(t, c, "q", strings.Repeat("secret", 200_000))
	if err := s.Checkpoint(t.Context()); err != nil {
		t.Fatal(err)
	}
	get(t, c, "q")
	ack(t, c, "q")
	path := filepath.Join(t.TempDir(), "tree")
	if err := writeSnapshot(t.Context(), s, path); err != nil {
		t.Fatal(err)
	}
	if tree, err := os.ReadFile(path); err != nil || bytes.Contains(tree, []byte("secretsecret")) {
		t.Errorf("the snapshot has the body of an acked message, or %v", err)
	}
}

func TestCloseEndsSnapshot(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	closed := make(chan error)
	err := s.Snapshot(t.Context(), func(p *storage.Snapshot) error {
		go func() { closed <- s.Close() }()
		waitFor(t, "the store refuses writes", func() bool { return s.Writable() != nil })
		_, err := p.WriteTo(new(bytes.Buffer))
		return err
	})
	if closeErr := <-closed; !errors.Is(err, storage.ErrClosed) || closeErr != nil {
		t.Errorf("snapshot during Close: got %v, and %v from Close, want ErrClosed and nil", err, closeErr)
	}
}

func TestCloseEndsCopyForSlave(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	put(t, s.NewSession(), "q", "job")
	closed := make(chan error)
	_, err := s.WriteSnapshot("2", func(_, _ int64) error {
		go func() { closed <- s.Close() }()
		waitFor(t, "the store refuses writes", func() bool { return s.Writable() != nil })
		return nil
	})
	if closeErr := <-closed; !errors.Is(err, storage.ErrClosed) || closeErr != nil {
		t.Errorf("snapshot during Close: got %v, and %v from Close, want ErrClosed and nil", err, closeErr)
	}
}

func TestLogIsRetainedFromTheCopy(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	putMany(t, s, "q", 10, 1)
	end := s.AppliedLSN()
	_, err := s.WriteSnapshot("2", func(_, _ int64) error { return nil })
	if slaves := s.Retention().Slaves(); err != nil || len(slaves) != 1 || slaves[0].LSN < end {
		t.Errorf("got %+v, %v, want the log after LSN %d", slaves, err, end)
	}
}

// Close waits for a snapshot, so copying the intact rows of a corrupt tree must stop early too.
func TestSalvageOfSnapshotStops(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, storage.Options{})
	c := s.NewSession()
	put(t, c, "q", "to be corrupted")
	put(t, c, "q", "intact")
	c.Close()
	path := filepath.Join(dir, "tree")
	closeErr := s.Close()
	tree, err := os.ReadFile(path)
	if err := errors.Join(closeErr, err, os.WriteFile(path, bytes.ReplaceAll(tree, []byte("corrupted"), []byte("corruptee")), 0o600)); err != nil {
		t.Fatal(err)
	}
	s = open(t, dir, storage.Options{})
	stop := errors.New("stop")
	err = s.Snapshot(t.Context(), func(p *storage.Snapshot) error {
		return p.Verify(func(_, _ int64) error { return stop })
	})
	left, _ := os.ReadDir(filepath.Join(dir, "outgoing"))
	if !errors.Is(err, stop) || !s.Corrupt() || len(left) > 0 {
		t.Errorf("stopped snapshot: got %v, damaged %v, and the files %v, want %v, true and none", err, s.Corrupt(), left, stop)
	}
}

// The Pacer can pause only between steps, and clients may have to wait for the end of one.
func TestCopiesTakeShortSteps(t *testing.T) {
	const messages, size, longest = 3000, 1000, 128 << 10
	s := open(t, t.TempDir(), storage.Options{Sync: storage.SyncNever})
	putMany(t, s, "q", messages, size)
	if err := s.Checkpoint(t.Context()); err != nil {
		t.Fatal(err)
	}
	for name, run := range map[string]func(progress func(done, total int64) error) error{
		"verifying a snapshot": func(progress func(done, total int64) error) error {
			return s.Snapshot(t.Context(), func(p *storage.Snapshot) error { return p.Verify(progress) })
		},
		"copying for a slave": func(progress func(done, total int64) error) error {
			_, err := s.WriteSnapshot("", progress)
			return err
		},
	} {
		var reached, step int64
		err := run(func(done, _ int64) error {
			reached, step = done, max(step, done-reached)
			return nil
		})
		if err != nil || step > longest || reached < messages*size-longest {
			t.Errorf("%s: %d bytes in steps of up to %d, and %v; want steps of up to %d", name, reached, step, err, longest)
		}
	}
}
