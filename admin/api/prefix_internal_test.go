package api

import (
	"net/http"
	"testing"
)

func TestProxyPrefix(t *testing.T) {
	for header, want := range map[string]string{
		"": "", "/": "", "/q": "/q", "/ops/q/": "/ops/q", "/a%20b": "/a%20b", "/a?b": "/a%3Fb",
		"//host": "/host", `/\host`: "/%5Chost", "http://host": "", "/%zz": "",
	} {
		r := request{Request: &http.Request{Header: http.Header{"X-Forwarded-Prefix": {header}}}}
		if got := r.proxyPrefix(); got != want {
			t.Errorf("prefix %q: got %q, want %q", header, got, want)
		}
	}
}
