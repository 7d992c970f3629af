package replication_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"qserver/replication"
	"qserver/storage/queue"
)

func TestSlaveMustAnnounceItsFormat(t *testing.T) {
	handler := newNode(t, 1, quick()).lead().handler()
	web := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if got, want := r.Header.Get("Qserver-Records"), strconv.Itoa(queue.NewestFormat); got != want {
			t.Errorf("the slave announces format %q, want %s", got, want)
		}
		r.Header.Del("Qserver-Records")
		handler.ServeHTTP(w, r)
	}))
	web.Config.ConnContext = replication.ConnContext
	web.Start()
	defer web.Close()
	s := newNode(t, 2, quick()).openAsSlave()
	s.in.Address = web.Listener.Addr().String()
	err := replication.Once(s.in, t.Context())
	if refused, ok := errors.AsType[*replication.Refused](err); !ok || refused.Code != replication.CodeProtocol || !strings.Contains(refused.Text, "upgrade the slave") {
		t.Errorf("got %v, want a refusal that asks for an upgrade", err)
	}
}
