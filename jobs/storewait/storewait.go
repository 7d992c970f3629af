// Package storewait tracks the workers that have stopped taking jobs because a store of their application, such as its
// database, accepts no writes. A worker reports this with a Hint. The server keeps the hints in a Table, and shows
// operators a Summary of them.
//
// Hints only explain what the server observes. They affect no delivery, and neither raise nor clear a problem.
package storewait

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"
)

// descriptions has the words that a hint can carry, and how a sentence refers to each store.
var descriptions = map[string]string{
	"database": "the database",
	"redis":    "Redis",
	"results":  "the result backend",
}

// IsStore reports whether word names a store.
func IsStore(word string) bool { return descriptions[word] != "" }

// Describe refers to the given stores in a sentence, as in "the database or Redis".
func Describe(stores ...string) string {
	described := make([]string, len(stores))
	for i, store := range stores {
		described[i] = cmp.Or(descriptions[store], "a store") // a newer server may know further words
	}
	return strings.Join(described, " or ")
}

// Worker is the client of a connection. Each field may be empty.
type Worker struct{ Address, User, Name string }

// Process returns a value that is equal for the connections of one worker process, because a worker may send its hints
// on a connection that takes no jobs. These have the same name, user and host. Without a name, each connection stands
// for itself.
func (w Worker) Process() Worker {
	if w.Name == "" {
		return w
	}

	if host, _, err := net.SplitHostPort(w.Address); err == nil {
		w.Address = host
	}
	return w
}

// label returns the worker's name, or its address if it has none.
func (w Worker) label() string { return cmp.Or(w.Name, w.Address, "a worker") }

// Hint says that a worker of a queue waits for a store.
type Hint struct {
	Worker
	Queue string
	Store string
	Since time.Time // when its connection first reported this store
}

// ByQueue groups hints by their queue.
func ByQueue(hints []Hint) map[string][]Hint {
	byQueue := make(map[string][]Hint)
	for _, hint := range hints {
		byQueue[hint.Queue] = append(byQueue[hint.Queue], hint)
	}
	return byQueue
}

// Summary names one of the workers that wait, and counts them all.
type Summary struct {
	Worker  string    // the name or address that sorts first, so that it changes rarely
	Workers int       // processes, including Worker
	Stores  []string  // sorted
	Since   time.Time // of the oldest hint
}

// Summarize combines hints, of which there must be at least one.
func Summarize(hints []Hint) Summary {
	summary := Summary{Worker: hints[0].label(), Since: hints[0].Since}
	processes := make(map[Worker]bool)

	for _, hint := range hints {
		processes[hint.Process()] = true
		summary.Worker = min(summary.Worker, hint.label())
		if hint.Since.Before(summary.Since) {
			summary.Since = hint.Since
		}
		if !slices.Contains(summary.Stores, hint.Store) {
			summary.Stores = append(summary.Stores, hint.Store)
		}
	}

	summary.Workers = len(processes)
	slices.Sort(summary.Stores)
	return summary
}

// String returns a sentence, such as "web-1:42 and 2 more workers are waiting for the database".
func (s Summary) String() string {
	stores := Describe(s.Stores...)

	switch s.Workers {
	case 1:
		return fmt.Sprintf("%s is waiting for %s", s.Worker, stores)
	case 2:
		return fmt.Sprintf("%s and 1 more worker are waiting for %s", s.Worker, stores)
	}
	return fmt.Sprintf("%s and %d more workers are waiting for %s", s.Worker, s.Workers-1, stores)
}
