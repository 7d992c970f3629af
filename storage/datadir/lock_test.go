package datadir

import (
	"errors"
	"syscall"
	"testing"
)

// TestClosedFolderIsFree shows that a folder is free once it is closed, although a program that was just being started has the file of
// its lock open still.
func TestClosedFolderIsFree(t *testing.T) {
	dir := t.TempDir()
	l, err := Acquire(dir)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Acquire(dir); !errors.Is(err, ErrInUse) {
		t.Fatalf("a second lock: got %v, want ErrInUse", err)
	}
	inherited, err := syscall.Dup(int(l.f.Fd()))
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(inherited)
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	l, err = Acquire(dir)
	if err != nil {
		t.Fatalf("after Close: %v", err)
	}
	if err := l.Close(); err != nil {
		t.Error(err)
	}
}
