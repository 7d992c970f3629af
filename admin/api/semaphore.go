package api

import (
	"errors"
	"net/http"
	"slices"
	"time"

	"qserver/internal/turns"
)

// semaphore limits the number of concurrent requests of one kind. The channel holds one token per request.
// Handler.ServeHTTP releases any tokens that a request still has when it ends.
type semaphore chan struct{}

const (
	transferTimeout   = 20 * time.Second // time that a client has to read a list or send a large body
	minBytesPerSecond = 1 << 20          // minimum rate for reading a large message, in bytes per second
)

var errDisconnected = errors.New("the client has disconnected")

// acquire waits for a token of slots, unless the request already has one. It returns errDisconnected if the request is
// canceled first.
func (r *request) acquire(slots semaphore) error {
	if r.holds(slots) {
		return nil
	}

	select {
	case slots <- struct{}{}:
		r.heldSlots = append(r.heldSlots, slots)
		return nil
	case <-r.Context().Done():
		return errDisconnected
	}
}

// holds reports whether the request has a token of slots.
func (r *request) holds(slots semaphore) bool { return slices.Contains(r.heldSlots, slots) }

// release gives back the request's token of slots, if it has one, which lets a waiting request in.
func (r *request) release(slots semaphore) {
	if i := slices.Index(r.heldSlots, slots); i >= 0 {
		r.heldSlots = slices.Delete(r.heldSlots, i, i+1)
		<-slots
	}
}

// releaseSlots gives back every semaphore token that the request holds.
func (r *request) releaseSlots() {
	for _, slots := range r.heldSlots {
		<-slots
	}
	r.heldSlots = nil
}

// runThrottled waits until throttle, which runs one call at a time, admits the request, and then calls read. The
// write timeout starts afterwards, since read may wait minutes for the checkpoint. The caller must not already be
// running under throttle, because it would wait for itself.
func (r *request) runThrottled(throttle *turns.Turns, read func() error) error {
	defer r.resetWriteDeadline()
	return throttle.Take(r.Context(), read)
}

// resetWriteDeadline sets the write deadline to transferTimeout from now.
func (r *request) resetWriteDeadline() { r.resetWriteDeadlineFor(0) }

// resetWriteDeadlineFor gives the client transferTimeout from now to read the response, plus one second per MiB of
// message bodies in it.
func (r *request) resetWriteDeadlineFor(bodyBytes int) {
	extraTime := time.Duration(bodyBytes/minBytesPerSecond) * time.Second
	deadline := time.Now().Add(transferTimeout + extraTime)
	http.NewResponseController(r.w).SetWriteDeadline(deadline)
}
