// Package tally counts lost, repeated and corrupt messages in runs where servers fail, so that some enqueues have an
// unknown outcome.
//
// Start reading at [Tally], which issues and tracks the messages. [Order] checks ordered message groups, and [Key]
// checks job keys.
package tally

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"
)

const (
	digits   = 16
	bodySize = 200
)

// A Tally issues numbered messages and records what becomes of them. It is safe for concurrent use, and its zero value is ready.
type Tally struct {
	mu           sync.Mutex
	messages     []message // by number
	acknowledged int
	corrupt      int
}

type message struct {
	acknowledged time.Time // zero if the enqueue's outcome is unknown
	finished     int
}

// body returns a message's number followed by text that depends on it, so that a mix of two messages is detected.
func body(id int) []byte {
	buf := make([]byte, 0, bodySize)
	number := fmt.Appendf(buf, "%0*d", digits, id) // such as "0000000000000042"

	// Seed the generator with the number, so that a message always gets the same text.
	var seed [32]byte
	copy(seed[:], number)

	var noise [(bodySize - digits) / 2]byte // Each byte becomes two hex digits.
	rand.NewChaCha8(seed).Read(noise[:])
	return hex.AppendEncode(number, noise[:])
}

// Next returns the number and the body of a new message.
func (t *Tally) Next() (int, []byte) {
	t.mu.Lock()
	id := len(t.messages)
	t.messages = append(t.messages, message{})
	t.mu.Unlock()

	return id, body(id)
}

// Acknowledge records that the server has confirmed the enqueue of message id.
func (t *Tally) Acknowledge(id int) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.messages[id].acknowledged = time.Now()
	t.acknowledged++
}

// Acknowledged returns the number of confirmed enqueues.
func (t *Tally) Acknowledged() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.acknowledged
}

// Identify returns the number of a delivered message. A body that Next has not returned counts as corrupt.
func (t *Tally) Identify(delivered []byte) (id int, ok bool) {
	prefix := delivered[:min(digits, len(delivered))]
	id, err := strconv.Atoi(string(prefix))
	hasNumber := err == nil && id >= 0
	intact := hasNumber && bytes.Equal(delivered, body(id))

	t.mu.Lock()
	defer t.mu.Unlock()

	if !intact || id >= len(t.messages) {
		t.corrupt++
		return 0, false
	}
	return id, true
}

// Finish records that a worker has processed a delivered message.
func (t *Tally) Finish(delivered []byte) {
	id, ok := t.Identify(delivered)
	if !ok {
		return // Identify has counted it as corrupt.
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.messages[id].finished++
}

// Counts are the outcome of a run.
type Counts struct {
	Acknowledged int
	Lost         int // acknowledged, but never finished
	Repeated     int // finishes after a message's first
	Corrupt      int
	OldestLoss   time.Duration // how long before the end of the run the first lost message was acknowledged
}

// Counts returns the outcome of a run that ended at the given time.
func (t *Tally) Counts(end time.Time) Counts {
	t.mu.Lock()
	defer t.mu.Unlock()

	counts := Counts{Acknowledged: t.acknowledged, Corrupt: t.corrupt}
	for _, msg := range t.messages {
		counts.Repeated += max(0, msg.finished-1)

		lost := msg.finished == 0 && !msg.acknowledged.IsZero()
		if lost {
			counts.Lost++
			counts.OldestLoss = max(counts.OldestLoss, end.Sub(msg.acknowledged))
		}
	}
	return counts
}

// Add adds the outcome of another run.
func (c *Counts) Add(other Counts) {
	c.Acknowledged += other.Acknowledged
	c.Lost += other.Lost
	c.Repeated += other.Repeated
	c.Corrupt += other.Corrupt
	c.OldestLoss = max(c.OldestLoss, other.OldestLoss)
}
