package storage

import (
	"fmt"
	"runtime"
	"strings"
	"unicode"
	"unicode/utf8"

	"qserver/storage/queue"
)

// Worker is a connection that takes messages.
type Worker = queue.Worker

// HeldMessage is a message that a worker has reserved.
type HeldMessage = queue.HeldMessage

// Departure is a worker whose connection has ended.
type Departure = queue.Departure

// ErrWorkerName is returned for a name that is too long or not safe to display.
var ErrWorkerName = fmt.Errorf("expected a name of at most %d bytes of printable UTF-8", queue.MaxWorkerName)

// SetName sets the Name of the session's Client, without surrounding white space. It returns ErrWorkerName for an
// invalid name. It also fails on a store that serves no workers, such as a slave, because the name would not reach the
// store that does.
func (sess *Session) SetName(name string) error {
	name = strings.TrimSpace(name)
	if len(name) > queue.MaxWorkerName {
		return ErrWorkerName
	}

	isUnprintable := func(char rune) bool { return !unicode.IsGraphic(char) }
	if !utf8.ValidString(name) || strings.ContainsFunc(name, isUnprintable) {
		return ErrWorkerName
	}

	sess.store.indexMu.Lock()
	defer sess.store.indexMu.Unlock()

	if err := sess.store.checkAcceptsChangesLocked(); err != nil {
		return err
	}

	var client Client
	if sess.holder.Client != nil {
		client = *sess.holder.Client
	}
	client.Name = strings.Clone(name)
	sess.holder.Client = &client
	return nil
}

// maxItemsPerLock is how many workers and reserved messages Workers reads under one lock.
const maxItemsPerLock = 128

// Workers lists the connections that hold a message, wait for one, or have reserved one in the last 10 minutes. gone
// lists up to 1,000 workers that disconnected in the last hour, most recent first.
func (s *Store) Workers() (workers []Worker, gone []Departure) {
	s.lockIndex()
	holders := s.ix.Holders()
	gone = s.ix.Departures()
	s.unlockIndex()

	// Read the workers in batches. Each worker counts as one item, and so does each message that it holds.
	for len(holders) > 0 {
		s.lockIndex()
		for items := 0; items < maxItemsPerLock && len(holders) > 0; items++ {
			if worker, ok := s.ix.Worker(holders[0]); ok {
				workers = append(workers, worker)
				items += len(worker.Held)
			}
			holders = holders[1:]
		}
		s.unlockIndex()

		runtime.Gosched() // let goroutines that wait for the lock go first
	}

	return workers, gone
}
