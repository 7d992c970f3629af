package storage

import (
	"errors"
	"testing"
)

// TestTreeCapacity gives the tree a size limit, as on a 32-bit system. Enqueues are refused before the tree reaches it, every
// stored message is delivered, and enqueues are accepted again afterwards.
func TestTreeCapacity(t *testing.T) {
	const capacity = 40 << 20
	s, err := Open(t.TempDir(), Options{MinFreeDisk: 1, Memory: 8 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	s.admission.treeCapacity.Store(capacity)
	s.admission.refreshDiskBudget()
	c, name := s.NewSession(), []byte("q")
	defer c.Close()
	enqueue := func() error {
		_, err := c.Enqueue(name, PutRequest{Body: make([]byte, 100<<10)})
		return errors.Join(err, c.Commit())
	}
	stored := 0
	for err = enqueue(); err == nil && stored < 1000; err = enqueue() {
		stored++
	}
	if !errors.Is(err, ErrDiskFull) || stored < 100 {
		t.Fatalf("after %d messages: got %v, want ErrDiskFull", stored, err)
	}
	if err := s.Checkpoint(t.Context()); err != nil {
		t.Fatal(err)
	}
	if size, _ := s.checkpointer.file.Size(); size > capacity {
		t.Errorf("the tree has %d bytes, want at most %d", size, capacity)
	}
	for i := range stored {
		_, ok, err := c.Reserve(name, ReserveOptions{})
		if err = errors.Join(err, c.Ack(name, Pick{}), c.Commit()); err != nil || !ok {
			t.Fatalf("message %d: found %v, %v", i, ok, err)
		}
	}
	if err := s.Checkpoint(t.Context()); err != nil {
		t.Fatal(err)
	}
	s.admission.refreshDiskBudget()
	if err := enqueue(); err != nil {
		t.Errorf("enqueue after draining: %v", err)
	}
}
