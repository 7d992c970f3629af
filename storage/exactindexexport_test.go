package storage

import (
	"errors"
	"time"

	"qserver/storage/tree"
)

// WhileTreeIsWritten runs do during a write transaction of the tree, and fails if do waits for it.
func WhileTreeIsWritten(s *Store, do func() error) error {
	return s.checkpointer.file.Update(func(*tree.Tx) error {
		done := make(chan error, 1)
		go func() { done <- do() }()
		select {
		case err := <-done:
			return err
		case <-time.After(time.Minute):
			return errors.New("it waits for the tree")
		}
	})
}
