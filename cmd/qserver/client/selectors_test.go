package client

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// A server of 1.4 applies search, but ignores ignore_case.
func TestIgnoreCaseOnAnOlderServer(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"messages": [], "search": "dora"}`)
	}))
	defer server.Close()
	args := []string{"mail", "-search", "dora", "-ignore-case", "-admin", server.Listener.Addr().String()}
	for name, err := range map[string]error{
		"peek":  peek(t.Context(), args, nil, io.Discard, io.Discard),
		"purge": purge(t.Context(), append(args, "-yes"), nil, io.Discard, io.Discard),
	} {
		if err == nil || !strings.Contains(err.Error(), "too old") {
			t.Errorf("%s: got %v, want an error that calls the server too old", name, err)
		}
	}
}
