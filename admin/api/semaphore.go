package api

import (
	"errors"
	"net/http"
	"slices"
	"time"

	"qserver/admin/turns"
)

// semaphore limits how many requests do something at a time: it holds a token for each. A request that has not released its tokens does so at its
// end.
type semaphore chan struct{}

const (
	answerPause = 20 * time.Second // in which a client must read a list, and send a large body
	perSecond   = 1 << 20          // bytes of a large message that a client must read
)

var errGone = errors.New("the client has disconnected")

// acquire waits for a token of s, unless the request has one. It returns an error if the client goes meanwhile.
func (r *request) acquire(s semaphore) error {
	if r.holds(s) {
		return nil
	}
	select {
	case s <- struct{}{}:
		r.tokens = append(r.tokens, s)
		return nil
	case <-r.Context().Done():
		return errGone
	}
}

func (r *request) holds(s semaphore) bool { return slices.Contains(r.tokens, s) }

func (r *request) release(s semaphore) {
	if i := slices.Index(r.tokens, s); i >= 0 {
		r.tokens = slices.Delete(r.tokens, i, i+1)
		<-s
	}
}

func (r *request) releaseAll() {
	for _, s := range r.tokens {
		<-s
	}
	r.tokens = nil
}

// inTurn calls read when it is the request's turn. The write timeout starts afterwards, since read may wait minutes for the checkpoint.
func (r *request) inTurn(t *turns.Turns, read func() error) error {
	defer r.answerSoon(0)
	return t.Take(r.Context(), read)
}

// answerSoon gives the client answerPause from now on to read the answer, and more for large bodies in it, which have this many bytes.
func (r *request) answerSoon(large int) {
	http.NewResponseController(r.w).SetWriteDeadline(time.Now().Add(answerPause + time.Duration(large/perSecond)*time.Second))
}
