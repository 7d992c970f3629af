package api

import (
	"errors"
	"net/http"
	"slices"
	"time"

	"qserver/admin/turns"
)

// semaphore limits the number of concurrent requests of one kind. The channel holds one token per request.
// Handler.ServeHTTP releases any tokens that a request still has when it ends.
type semaphore chan struct{}

const (
	transferTimeout   = 20 * time.Second // time that a client has to read a list or send a large body
	minBytesPerSecond = 1 << 20          // minimum rate for reading a large message, in bytes per second
)

var errDisconnected = errors.New("the client has disconnected")

// acquire waits for a token of s, unless the request already has one. It returns errDisconnected if the request is
// canceled first.
func (r *request) acquire(s semaphore) error {
	if r.holds(s) {
		return nil
	}
	select {
	case s <- struct{}{}:
		r.tokens = append(r.tokens, s)
		return nil
	case <-r.Context().Done():
		return errDisconnected
	}
}

func (r *request) holds(s semaphore) bool { return slices.Contains(r.tokens, s) }

func (r *request) release(s semaphore) {
	if i := slices.Index(r.tokens, s); i >= 0 {
		r.tokens = slices.Delete(r.tokens, i, i+1)
		<-s
	}
}

func (r *request) releaseSlots() {
	for _, s := range r.tokens {
		<-s
	}
	r.tokens = nil
}

// runThrottled waits until the throttle t, which runs one call at a time, admits the request, and then calls read. The
// write timeout starts afterwards, since read may wait minutes for the checkpoint. The caller must not already be
// running under t, because it would wait for itself.
func (r *request) runThrottled(t *turns.Turns, read func() error) error {
	defer r.resetWriteDeadline()
	return t.Take(r.Context(), read)
}

// resetWriteDeadline sets the write deadline to transferTimeout from now.
func (r *request) resetWriteDeadline() { r.resetWriteDeadlineFor(0) }

// resetWriteDeadlineFor is like resetWriteDeadline, but adds one second per MiB of message bodies in the response.
func (r *request) resetWriteDeadlineFor(bodyBytes int) {
	timeout := transferTimeout + time.Duration(bodyBytes/minBytesPerSecond)*time.Second
	http.NewResponseController(r.w).SetWriteDeadline(time.Now().Add(timeout))
}
