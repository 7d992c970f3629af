package api

import (
	"bufio"
	"errors"
	"io"
	"net/http"
	"time"
)

// smallBody is how much of a body, or of one line, a request may buffer without a token of Handler.largeRequestSlots.
const smallBody = 16 << 10

// input reads the body of a request: as a whole, or line by line.
type input struct {
	req     *request
	source  *bufio.Reader
	byLine  bool                              // read line by line
	limit   int                               // maximum bytes in part
	part    []byte                            // the current line, or the body
	hasMore bool                              // the current line, or the body, has more bytes
	shrink  func(part []byte) ([]byte, error) // shortens a part that exceeds limit; may be nil
}

var errLongLine = errors.New("the line is too long")

// next returns the next part of the request: a line if in.byLine is set, or else the whole body. It returns io.EOF at
// the end. The result is valid until the next call.
func (in *input) next() ([]byte, error) {
	in.resetPart()
	for {
		piece, readErr := in.readChunk() // nil at a newline; ErrBufferFull if the line goes on
		if err := in.appendToPart(piece); err != nil {
			return nil, err
		}

		endOfLine := readErr == nil && in.byLine
		endOfBody := readErr == io.EOF && len(in.part) > 0
		if endOfLine || endOfBody {
			return in.part, nil
		}
		if readErr != nil && readErr != bufio.ErrBufferFull {
			return nil, readErr
		}

		// Only a few requests may buffer a large part at once. resetPart or the end of the request frees the slot.
		if err := in.acquireSlotIfLarge(); err != nil {
			return nil, err
		}
	}
}

// resetPart empties the part. After a large one, it frees the buffer, lets another large request in, and restores the
// usual deadline.
func (in *input) resetPart() {
	in.part = in.part[:0]

	wasLarge := cap(in.part) > 2*smallBody
	if wasLarge {
		in.part = nil
		in.req.release(in.req.handler.largeRequestSlots)
		in.setReadTimeout(streamTimeout)
	}
}

// appendToPart adds piece to the part, and returns an error if the result cannot be kept within in.limit.
func (in *input) appendToPart(piece []byte) error {
	in.part = append(in.part, piece...)

	if len(in.part) > in.limit && in.shrink != nil {
		shorter, err := in.shrink(in.part)
		if err != nil {
			return err
		}
		in.part = shorter
	}

	if len(in.part) > in.limit {
		return errLongLine
	}
	return nil
}

// acquireSlotIfLarge waits for a slot once the part is large. To limit memory, only a few requests may read such a part
// at once.
func (in *input) acquireSlotIfLarge() error {
	slots := in.req.handler.largeRequestSlots
	if len(in.part) <= smallBody || in.req.holds(slots) {
		return nil
	}

	if err := in.req.acquire(slots); err != nil {
		return err
	}
	in.setReadTimeout(transferTimeout) // shorter, so that a slow client does not hold up the others
	return nil
}

// discardRest discards the rest of a refused line or body, within the read deadline. A client that is still sending
// would otherwise get a connection reset instead of the response.
func (in *input) discardRest() {
	in.part = nil
	in.req.release(in.req.handler.largeRequestSlots)

	for in.hasMore {
		in.readChunk()
	}
}

// discardBody reads and drops all that remains of a refused request's body, so that a client that is still sending gets
// the response.
func (in *input) discardBody() {
	in.byLine = false // do not stop at the end of the current line
	in.hasMore = true

	in.setReadTimeout(transferTimeout)
	in.discardRest()
}

// startsWith reports whether want is the next byte after any white space. It consumes nothing.
func (in *input) startsWith(want byte) (bool, error) {
	for offset := 0; ; offset++ {
		peeked, err := in.source.Peek(offset + 1)
		if err == io.EOF || err == bufio.ErrBufferFull {
			return false, nil
		}
		if err != nil {
			return false, err
		}

		char := peeked[offset]
		isSpace := char == ' ' || char == '\t' || char == '\r' || char == '\n'
		if !isSpace {
			return char == want, nil
		}
	}
}

// readChunk reads up to the end of a line or of the buffer, and notes in in.hasMore whether the part continues.
func (in *input) readChunk() ([]byte, error) {
	piece, err := in.source.ReadSlice('\n')

	stoppedMidLine := err == bufio.ErrBufferFull
	continuesAfterNewline := err == nil && !in.byLine
	in.hasMore = stoppedMidLine || continuesAfterNewline

	return piece, err
}

// setReadTimeout makes reads of the request's body fail once timeout has passed.
func (in *input) setReadTimeout(timeout time.Duration) {
	deadline := time.Now().Add(timeout)
	http.NewResponseController(in.req.w).SetReadDeadline(deadline)
}
