package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"sync/atomic"
	"time"

	"qserver/access"
	"qserver/admin/routes"
	"qserver/internal/apitypes"
)

// sessionExpired is the error for a request whose session has ended.
const sessionExpired = "this session has expired: log in again"

// storedCountTimeout is how long the leader has to say what it has stored of a revoked enqueue.
const storedCountTimeout = 10 * time.Second

// forwardRevocably passes r to proxy. The leader may not have reloaded its users yet, so if this node revokes the
// request, it also writes the response.
func (s *Server) forwardRevocably(proxy http.Handler, w http.ResponseWriter, r *http.Request, route routes.Match) {
	isEnqueue := route.Scoped && route.Permission == access.Put && r.Method == http.MethodPost
	if isEnqueue && access.UserOf(r.Context()).Account() {
		forwardEnqueue(proxy, w, r)
		return
	}

	// The proxy reports a canceled request as a failure of the leader. That must stand for a change, which may have
	// taken effect. A take is refused instead, because its reservations expire.
	isChange := route.Has(routes.Mutates) && !route.Has(routes.ShowsMessages)
	response := &withholdingWriter{ResponseWriter: w, withholds: func(status int) bool {
		return status == http.StatusBadGateway && !isChange && routes.Revocation(r.Context()) != nil
	}}
	proxy.ServeHTTP(response, r)
	if response.withheld == nil {
		return
	}

	switch why := routes.Revocation(r.Context()).Error(); {
	case route.Has(routes.Mutates):
		refusal := apitypes.NewError(http.StatusForbidden, why)
		refusal.Applied = apitypes.AppliedUnknown
		writeErrorBody(w, r, http.StatusForbidden, refusal)
	case why == sessionExpired:
		s.writeUnauthorized(w, r, why)
	default:
		writeError(w, r, http.StatusForbidden, why)
	}
}

// forwardEnqueue passes an enqueue to proxy. Only the leader knows what is stored, so a revocation ends the body
// instead of canceling the request. The leader refuses a message that is cut off, and lists those before it.
func forwardEnqueue(proxy http.Handler, w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(r.Context()))
	defer cancel()
	stop := context.AfterFunc(r.Context(), func() {
		if routes.Revocation(r.Context()) == nil {
			cancel()
		} else {
			time.AfterFunc(storedCountTimeout, cancel)
		}
	})
	defer stop()

	mediaType, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type"))
	body := &truncatingBody{ReadCloser: r.Body, isStream: mediaType == "application/x-ndjson"}
	forwarded := r.WithContext(ctx)
	forwarded.Body = body
	if body.isStream {
		forwarded.ContentLength = -1
	}

	response := &withholdingWriter{ResponseWriter: w, withholds: func(status int) bool {
		return body.truncated.Load() && (!body.isStream || status == http.StatusOK || status == http.StatusBadRequest)
	}}
	proxy.ServeHTTP(response, forwarded)
	if response.withheld == nil {
		return
	}

	if !body.isStream { // the leader has not received the end of the only message
		writeError(w, r, http.StatusForbidden, routes.Revocation(r.Context()).Error())
		return
	}

	var stored apitypes.Enqueued
	if err := json.Unmarshal(response.withheld.Bytes(), &stored); err != nil {
		writeError(w, r, http.StatusBadGateway, "the leader's response is invalid: "+err.Error())
		return
	}

	why := fmt.Sprintf("%v; messages stored: %d", routes.Revocation(r.Context()), len(stored.IDs))
	refusal := apitypes.Refusal(apitypes.CodeForbidden, why)
	if len(stored.IDs) > 0 {
		refusal.IDs = stored.IDs
		refusal.Applied = apitypes.AppliedPartly
	}
	writeErrorBody(w, r, http.StatusForbidden, refusal)
}

// truncatingBody is a request body that notes when a revocation cuts it off. A stream then ends normally.
type truncatingBody struct {
	io.ReadCloser
	isStream  bool
	truncated atomic.Bool
}

func (b *truncatingBody) Read(buf []byte) (int, error) {
	bytesRead, err := b.ReadCloser.Read(buf)
	if _, revoked := errors.AsType[routes.Revoked](err); revoked {
		b.truncated.Store(true)
		if b.isStream {
			return bytesRead, io.EOF
		}
	}
	return bytesRead, err
}

// withholdingWriter passes the proxy's response on, unless the caller wants to replace it.
type withholdingWriter struct {
	http.ResponseWriter
	withholds func(status int) bool
	withheld  *bytes.Buffer // the body; nil if the response is passed on
}

func (w *withholdingWriter) WriteHeader(status int) {
	if w.withholds(status) {
		w.withheld = new(bytes.Buffer)
		w.Header().Del("Content-Length")
		w.Header().Set("Connection", "close")
		return
	}

	// The leader may have revoked the request. To keep the connection, net/http would first wait for the whole body.
	if status == http.StatusForbidden {
		w.Header().Set("Connection", "close")
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *withholdingWriter) Write(data []byte) (int, error) {
	if w.withheld != nil {
		return w.withheld.Write(data)
	}
	return w.ResponseWriter.Write(data)
}

// FlushError keeps an http.ResponseController from sending the header of a withheld response.
func (w *withholdingWriter) FlushError() error {
	if w.withheld != nil {
		return nil
	}
	return http.NewResponseController(w.ResponseWriter).Flush()
}

// Unwrap lets an http.ResponseController find the connection.
func (w *withholdingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
