package kyoto

import (
	"io"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
)

// TestLargeBodiesShareSlots stalls as many large calls as there are slots.
func TestLargeBodiesShareSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := New(Options{})
		echo := func(body io.Reader) *httptest.ResponseRecorder {
			r, w := httptest.NewRequest("POST", "/rpc/echo", body), httptest.NewRecorder()
			r.Header.Set("Content-Type", tsvType)
			h.ServeHTTP(w, r)
			return w
		}
		record := "k\t" + strings.Repeat("x", 1<<20-3) + "\n"
		stalled, client := io.Pipe()
		for range largeSlots {
			go echo(io.MultiReader(strings.NewReader(record[:100<<10]), stalled))
		}
		synctest.Wait()

		if w := echo(strings.NewReader(record[:smallBodyBytes])); w.Code != 200 {
			t.Errorf("small call: got %d", w.Code)
		}
		body := strings.NewReader(record)
		if w := echo(body); w.Code != 503 || len(record)-body.Len() > smallBodyBytes+1 {
			t.Errorf("large call without a slot: got %d after reading %d bytes", w.Code, len(record)-body.Len())
		}

		waiting := make(chan *httptest.ResponseRecorder)
		go func() { waiting <- echo(strings.NewReader(record)) }()
		synctest.Wait()
		client.CloseWithError(io.ErrUnexpectedEOF)
		if w := <-waiting; w.Code != 200 || w.Body.String() != record {
			t.Errorf("large call after the others failed: got %d and %d bytes", w.Code, w.Body.Len())
		}
		if synctest.Wait(); len(h.largeBodySlots) != 0 {
			t.Errorf("%d slots are still taken", len(h.largeBodySlots))
		}
	})
}
