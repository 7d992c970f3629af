//go:build e2e

package system

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// browse sends a browser's request to a node, with the Host of a load balancer. The status is 0 if there is no response, as while
// a node reopens its store.
func browse(t *testing.T, m *harness.Process, method, path string, form url.Values, cookies ...*http.Cookie) *http.Response {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), method, m.URL(path), strings.NewReader(form.Encode()))
	if err != nil {
		t.Fatal(err)
	}
	r.Host, r.Close = "localhost:1978", true
	r.Header.Set("User-Agent", "Mozilla/5.0")
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	for _, c := range cookies {
		r.AddCookie(c)
	}
	anonymous := &http.Transport{TLSClientConfig: m.Production.TLS}
	got, err := anonymous.RoundTrip(r)
	if err != nil {
		t.Log(err)
		return new(http.Response)
	}
	got.Body.Close()
	return got
}

func TestClusterSharesDashboardLogins(t *testing.T) {
	t.Parallel()
	prod := harness.StartProduction(t)
	login := func(m *harness.Process) *http.Cookie {
		got := browse(t, m, "POST", "/login", url.Values{"user": {harness.Operator}, "password": {prod.Password(harness.Operator)}})
		if len(got.Cookies()) == 0 {
			t.Fatalf("login: status %d and no cookie", got.StatusCode)
		}
		return got.Cookies()[0]
	}
	statuses := func(cookie *http.Cookie, path string, nodes ...*harness.Process) string {
		var all []int
		for _, m := range nodes {
			all = append(all, browse(t, m, "GET", path, nil, cookie).StatusCode)
		}
		return fmt.Sprint(all)
	}
	const local, forwarded = "/api/v1/status", "/api/v1/queues"
	wantLogout := func(cookie *http.Cookie) {
		t.Helper()
		harness.Eventually(t, "every node refuses the cookie", func() bool { return statuses(cookie, local, prod.Nodes...) == "[401 401 401]" })
	}

	// The survivor below is a follower, because a leader that loses its majority reopens its store and its HTTP port.
	followers := prod.Followers()
	first, second, third := followers[0], followers[1], prod.Leader()

	kept := login(first)
	for i, m := range prod.Nodes {
		cookie := login(m)
		if got := statuses(cookie, local, prod.Nodes...); got != "[200 200 200]" {
			t.Fatalf("after a login at node %d: %s", i, got)
		}
		harness.Eventually(t, "the leader accepts the login", func() bool { return statuses(cookie, forwarded, prod.Nodes...) == "[200 200 200]" })
		browse(t, prod.Nodes[(i+1)%3], "POST", "/logout", nil, cookie)
		wantLogout(cookie)
	}

	// Without a leader, a login works at once, and a logout spreads when a leader is back.
	second.Kill()
	third.Kill()
	ended, begun := login(first), login(first)
	browse(t, first, "POST", "/logout", nil, ended)
	if got := statuses(ended, local, first) + statuses(begun, local, first); got != "[401][200]" {
		t.Errorf("a logout and a login without a leader: %s", got)
	}
	second.Start()
	third.Start()
	wantLogout(ended)
	for _, cookie := range []*http.Cookie{kept, begun} {
		harness.Eventually(t, "the other logins hold", func() bool { return statuses(cookie, local, prod.Nodes...) == "[200 200 200]" })
	}
}
