//go:build e2e

package clients

import (
	"os"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// TestNginx runs nginx with the configuration of docs/nginx.md, and then the page's examples.
func TestNginx(t *testing.T) {
	t.Parallel()
	const page = "../../docs/nginx.md"
	s := harness.StartProgram(t, harness.Binary(t))
	address := harness.StartNginx(t, s, page, harness.MemcModule)
	harness.RunExamples(t, s, page, "8080", harness.PortOf(address))
	wantCounts(t, s, "mail", counts{ready: 1})
	if got, want := s.Talk(t, "get mail\r\ndelete mail\r\nquit\r\n"), "VALUE mail 0 3\r\njob\r\nEND\r\nDELETED\r\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	for _, tt := range []struct{ method, body, status string }{
		{"PUT", "job", "201"},
		{"PUT", strings.Repeat("x", 1<<20), "201"},
		{"PUT", strings.Repeat("x", 1<<20+1), "413"},
		{"GET", "", "403"},
		{"DELETE", "", "403"},
	} {
		curl := harness.BoundedCommand(t, "curl", "-s", "-o", os.DevNull, "-w", "%{http_code}", "-H", "Expect:", "-X", tt.method, "--data-binary", "@-", "http://"+address+"/q/mail")
		curl.Stdin = strings.NewReader(tt.body)
		if status, err := curl.Output(); string(status) != tt.status {
			t.Errorf("%s of %d bytes: got status %s (%v), want %s", tt.method, len(tt.body), status, err, tt.status)
		}
	}
	wantCounts(t, s, "mail", counts{ready: 2})

	for _, refusing := range startRefusingServers(t) {
		port := harness.PortOf(harness.StartNginx(t, refusing, page, harness.MemcModule))
		wantLoudFailure(t, "502", []string{"sh", "-c", harness.Rewrite(t, shellLine(t, "docs/nginx.md", "curl"), "8080", port)})
	}
}
