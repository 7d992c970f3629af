package cluster

import (
	"io"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"time"

	"qserver/internal/apitypes"
	"qserver/internal/hangup"
)

// Leader returns a handler that forwards requests to the leader's API, or nil if this node should serve them itself. It
// returns nil only once a majority has confirmed this node's leadership, so that a leader that was paused does not
// serve stale data. The caller must authenticate the requests first.
func (n *Node) Leader() http.Handler {
	wasLeader := n.servingAsLeader.Load()
	if wasLeader && n.AwaitConfirmed() == nil {
		return nil
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r = r.Clone(r.Context())
		r.Header.Set(viaHeader, n.processID())

		// If this node was the leader, it has been deposed, and counts again only after it has stepped down.
		deadline := time.Now().Add(n.Wait)
		waited := wasLeader || !n.HasLeader()
		leader := n.awaitLeader(r.Context(), wasLeader)
		for {
			if waited && n.isAbandoned(r) {
				leader = "" // refuses it
			}
			if retry := n.serveAt(leader, w, r, deadline); !retry {
				return
			}

			waited = true
			time.Sleep(50 * time.Millisecond)
			leader = n.awaitLeader(r.Context(), false)
		}
	})
}

// isAbandoned reports whether r takes or enqueues jobs for a client that has hung up, and so would not run them or may
// send them again. The context does not tell while the body is unread.
func (n *Node) isAbandoned(r *http.Request) bool {
	return n.TakesOrEnqueues != nil && n.TakesOrEnqueues(r) && hangup.OfRequest(r.Context())
}

// serveAt has the leader at address serve a request, or refuses it if address is "". Like Connect, it gives up on a
// leader that accepts no connection only at the deadline. Until then it responds nothing, and asks for a retry.
func (n *Node) serveAt(address string, w http.ResponseWriter, r *http.Request, deadline time.Time) (retry bool) {
	switch address {
	case "":
		refuse(w, r, http.StatusServiceUnavailable,
			apitypes.Refusal(apitypes.CodeNoLeader, ErrNoLeader.Error()+": qserver cluster shows why"))
		return false
	case n.Address: // this node was elected while the request waited
		n.handler().ServeHTTP(w, r)
		return false
	}

	// Without a connection, nothing can have been sent, and the next attempt needs the body.
	body := &forwardedBody{ReadCloser: r.Body}
	attempt := r.WithContext(httptrace.WithClientTrace(r.Context(), &httptrace.ClientTrace{
		GotConn: func(httptrace.GotConnInfo) { body.connected.Store(true) },
	}))
	attempt.Body = body

	proxy := forwardTo(n.network.api, address)
	giveUp := proxy.ErrorHandler
	proxy.ErrorHandler = func(w http.ResponseWriter, r *http.Request, err error) {
		retry = !body.connected.Load() && time.Now().Before(deadline) && n.forwardFault() == nil && r.Context().Err() == nil
		if !retry {
			giveUp(w, r, err)
		}
	}
	proxy.ServeHTTP(w, attempt)
	return retry
}

// forwardedBody is the body of a request that stays open unless the request has had a connection.
type forwardedBody struct {
	io.ReadCloser
	connected atomic.Bool
}

func (b *forwardedBody) Close() error {
	if !b.connected.Load() {
		return nil
	}
	return b.ReadCloser.Close()
}

// forwardTo returns a reverse proxy to the node at the given address.
func forwardTo(roundTripper http.RoundTripper, address string) *httputil.ReverseProxy {
	return &httputil.ReverseProxy{
		Transport: roundTripper,
		Rewrite: func(request *httputil.ProxyRequest) {
			request.SetURL(&url.URL{Scheme: "https", Host: address})
			request.Out.URL.RawQuery = request.In.URL.RawQuery // even if it is malformed: the leader rejects it
			request.Out.Header.Del("Authorization")            // this node has already checked it
		},
		ModifyResponse: endEventStreamOnCancel,
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			const status = http.StatusBadGateway
			refuse(w, r, status, apitypes.NewError(status, "the leader is not responding: "+err.Error()))
		},
	}
}
