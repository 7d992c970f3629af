package manual

import (
	"slices"
	"strings"
	"testing"

	"qserver"
)

// TestSearchesOfANewUser expects a page or section of the real manual among the first three results.
func TestSearchesOfANewUser(t *testing.T) {
	for _, tt := range []struct{ query, want string }{
		{"defrag", "capacity.md#if-the-files-stay-large"},
		{"defragment", "capacity.md#if-the-files-stay-large"},
		{"counts", "http.md#count-messages"},
		{"count jobs in a queue", "http.md#count-messages"},
		{"run a job later", "queues.md#delays-and-expiry"},
		{"retry failed jobs", "retries.md"},
		{"DLQ", "retries.md#dead-letters"},
		{"k8s", "kubernetes.md"},
		{"ssl", "security.md"},
		{"cron", "recurring.md"},
		{"docker", "install.md"},
		{"prometheus", "monitoring.md"},
		{"no leader", "recovery.md#cluster-failures"},
		{`qserver: c.yaml:1: unknown key "synk"; the closest match is sync`, "configuration.md"},
		{"qserver: -listen 127.0.0.1:29100: address already in use: another server listens there; " +
			"stop it or choose another with -listen", "troubleshooting.md"},
		{"qserver: cannot reach a server at 127.0.0.1:29106: dial tcp 127.0.0.1:29106: connect: connection refused; " +
			"check that it is running, and that this is its HTTP (-admin) address", "troubleshooting.md"},
	} {
		got := Suggest(qserver.Manual(), tt.query)
		got = got[:min(len(got), 3)]
		if !slices.ContainsFunc(got, func(topic string) bool { return strings.HasPrefix(topic, tt.want) }) {
			t.Errorf("%q finds %v, want %s", tt.query, got, tt.want)
		}
	}
}

func TestPastedHintComesFirst(t *testing.T) {
	if got := Suggest(qserver.Manual(), "docs/production.md"); slices.Index(got, "production.md") != 0 {
		t.Errorf("got %v, want production.md first", got)
	}
}
