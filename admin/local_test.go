package admin_test

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"qserver/admin"
)

// Every request here comes from loopback and names localhost, as those of a proxy on the server's machine do.
func TestProxiedRequestsAreRemote(t *testing.T) {
	s := &admin.Server{}
	s.Attach(openStore(t))
	check := func(want int, header ...string) {
		t.Helper()
		if w := as(t, s, "", "POST /api/v1/queues/mail/pause", "", header...); want != http.StatusOK && w.Code == http.StatusOK {
			t.Errorf("%q: the request has paused a queue", header)
		}
		if w := as(t, s, "", "GET /api/v1/queues", "", header...); w.Code != want {
			t.Errorf("%q: got %d %s, want %d", header, w.Code, w.Body, want)
		}
	}

	for _, name := range []string{
		"Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Proto", "X-Forwarded-Host", "X-Forwarded-Prefix", "X-Forwarded-Ssl",
		"X-Original-Forwarded-For", "X-Original-URI", "X-Real-IP", "X-Client-IP", "True-Client-IP", "CF-Connecting-IP", "X-Scheme",
		"X-Envoy-External-Address", "X-Url-Scheme",
	} {
		check(http.StatusUnauthorized, name, "x")
	}

	for _, page := range []string{"http://queue.example/", "http://192.0.2.1:1978/queues", "http://localhost.example/"} {
		check(http.StatusUnauthorized, "Referer", page)
	}
	check(http.StatusUnauthorized, "Referer", "https://queue.example/ops/", "Sec-Fetch-Site", "same-origin")
	check(http.StatusUnauthorized, "Origin", "https://queue.example", "Sec-Fetch-Site", "same-origin")

	check(http.StatusOK)
	check(http.StatusOK, "X-Request-Id", "1", "Traceparent", "x")
	for _, host := range []string{"localhost:8080", "127.0.0.1:1978", "[::1]:1978", "0.0.0.0:1978", "queue.localhost"} {
		check(http.StatusOK, "Referer", "http://"+host+"/queues")
	}
	check(http.StatusOK, "Referer", "https://wiki.example/", "Sec-Fetch-Site", "cross-site") // a link to localhost
}

func TestHostOfAnotherSiteIsRemote(t *testing.T) {
	s := &admin.Server{Hosts: []string{"queue.example"}}
	s.Attach(openStore(t))
	ctx := context.WithValue(t.Context(), http.LocalAddrContextKey, &net.TCPAddr{Port: 1978})

	for host, want := range map[string]int{
		"queue.example": http.StatusUnauthorized, "queue.example:8443": http.StatusUnauthorized,
		"queue.example:1978": http.StatusOK, "localhost:8080": http.StatusOK,
	} {
		r := httptest.NewRequestWithContext(ctx, http.MethodGet, "http://"+host+"/api/v1/queues", nil)
		r.RemoteAddr = "127.0.0.1:50000"
		w := httptest.NewRecorder()
		s.Handler().ServeHTTP(w, r)
		if w.Code != want {
			t.Errorf("%s: got %d %s, want %d", host, w.Code, w.Body, want)
		}
	}
}
