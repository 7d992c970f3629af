package cluster

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
)

// A logout cancels a session's requests. That completes an event stream, but cuts off any other response.
func TestCanceledForwardedResponse(t *testing.T) {
	for contentType, want := range map[string]error{"text/event-stream": nil, "application/octet-stream": io.ErrUnexpectedEOF} {
		t.Run(contentType, func(t *testing.T) {
			leader := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Type", contentType)
				w.(http.Flusher).Flush()
				<-r.Context().Done()
				panic(http.ErrAbortHandler) // the leader never completes the response
			}))
			defer leader.Close()

			logout := make(chan context.CancelFunc, 1)
			proxy := forwardTo(leader.Client().Transport, leader.Listener.Addr().String())
			follower := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				ctx, cancel := context.WithCancel(r.Context())
				logout <- cancel
				proxy.ServeHTTP(w, r.WithContext(ctx))
			}))
			defer follower.Close()

			response, err := follower.Client().Get(follower.URL)
			if err != nil {
				t.Fatal(err)
			}
			defer response.Body.Close()

			cancel := <-logout
			cancel()
			if _, err := io.ReadAll(response.Body); err != want {
				t.Errorf("reading %s after a logout: got error %v, want %v", contentType, err, want)
			}
		})
	}
}
