package admin

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"qserver/access"
	"qserver/admin/routes"
)

// A request ends as soon as its sender loses the login or the permission that admitted it, by a reload of the users or
// by a logout. Its context is then canceled with a routes.Revoked, and reads of its body fail with that error.

// runningRequests holds the requests of users with accounts. It is safe for concurrent use.
type runningRequests struct {
	mu  sync.Mutex
	all map[*runningRequest]struct{}
}

// runningRequest is a request that can be revoked. It also serves as the request's body.
type runningRequest struct {
	user   access.User // as authenticated
	route  routes.Match
	w      http.ResponseWriter
	body   io.Reader
	cancel context.CancelCauseFunc

	mu      sync.Mutex // guards the fields below
	reading bool       // a read of body is in progress
	cutOff  bool       // a read has failed with revoked
	revoked error
}

// watchSender returns a copy of r that carries the sender's user, and ends if it is revoked. Call release when the
// request is done.
func (s *Server) watchSender(
	w http.ResponseWriter, r *http.Request, route routes.Match, from sender,
) (watched *http.Request, release func()) {
	ctx := access.WithUser(r.Context(), from.User)
	if s.Accounts == nil || !from.Account() {
		return r.WithContext(ctx), func() {}
	}

	ctx, cancel := context.WithCancelCause(ctx)
	request := &runningRequest{user: from.User, route: route, w: w, body: r.Body, cancel: cancel}
	watched = r.WithContext(ctx)
	if r.ContentLength != 0 {
		watched.Body = request
	}

	s.running.add(request)
	request.recheck(s.Accounts) // a reload may have come between the login and now

	stopWatchingSession := func() bool { return false }
	if from.session != nil {
		stopWatchingSession = context.AfterFunc(from.session, func() { request.revoke(sessionExpired) })
	}

	return watched, func() {
		stopWatchingSession()
		s.running.remove(request)
		request.lingerIfCutOff()
		cancel(nil)
	}
}

func (rs *runningRequests) add(request *runningRequest) {
	rs.mu.Lock()
	defer rs.mu.Unlock()

	if rs.all == nil {
		rs.all = make(map[*runningRequest]struct{})
	}
	rs.all[request] = struct{}{}
}

func (rs *runningRequests) remove(request *runningRequest) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	delete(rs.all, request)
}

// recheck revokes the requests that accounts no longer allow.
func (rs *runningRequests) recheck(accounts Accounts) {
	rs.mu.Lock()
	defer rs.mu.Unlock()

	for request := range rs.all {
		request.recheck(accounts)
	}
}

// recheck revokes the request if its user has lost the login or the route's permission. A permission that the user
// never had here is not lost: for a forwarded request, the leader's accounts may grant it.
func (r *runningRequest) recheck(accounts Accounts) {
	current, valid := accounts.Renew(r.user)
	if !valid {
		r.revoke("the login of user " + r.user.Name + " was revoked during this request")
		return
	}

	// A count needs only the permission to count, but has samples for a user who may see messages.
	samples := r.route
	if samples.Scoped && samples.Permission == access.Count && samples.Has(routes.ShowsMessages) {
		samples.Permission = access.See
	}

	for _, route := range []*routes.Match{&r.route, &samples} {
		if !route.Permits(current.Permissions) && route.Permits(r.user.Permissions) {
			r.revoke(fmt.Sprintf("user %s lost the right to %s during this request", r.user.Name, route.Permission))
		}
	}
}

// revoke cancels the request, and interrupts a read of its body. Only the first call has an effect.
func (r *runningRequest) revoke(why string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.revoked != nil {
		return
	}

	r.revoked = routes.Revoked(why)
	r.cancel(r.revoked)
	if r.reading {
		http.NewResponseController(r.w).SetReadDeadline(time.Now())
	}
}

// Read reads from the request's body, and returns nothing that arrives after the revocation.
func (r *runningRequest) Read(buf []byte) (int, error) {
	if revoked := r.setReading(true); revoked != nil {
		return 0, revoked
	}

	bytesRead, err := r.body.Read(buf)
	if revoked := r.setReading(false); revoked != nil {
		return 0, revoked
	}
	return bytesRead, err
}

// Close leaves the body to net/http, which closes it after the response. Closing it earlier would wait for the client.
func (r *runningRequest) Close() error { return nil }

func (r *runningRequest) setReading(reading bool) (revoked error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.reading = reading
	r.cutOff = r.revoked != nil
	return r.revoked
}

// lingerIfCutOff gives a client that is still sending time to read the response, before its connection is reset.
func (r *runningRequest) lingerIfCutOff() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.cutOff {
		lingerOnClose(r.w)
	}
}

// lingerOnClose makes net/http close the connection a moment after the response.
func lingerOnClose(w http.ResponseWriter) {
	// Exceeding the limit of a MaxBytesReader is the only way to ask net/http for a lingering close.
	oneByte := io.NopCloser(strings.NewReader("x"))
	io.Copy(io.Discard, http.MaxBytesReader(w, oneByte, 0))
}

// revocableWriter fails once the request of ctx is revoked.
type revocableWriter struct {
	io.Writer
	ctx context.Context
}

func (w revocableWriter) Write(data []byte) (int, error) {
	if revoked := routes.Revocation(w.ctx); revoked != nil {
		return 0, revoked
	}
	return w.Writer.Write(data)
}
