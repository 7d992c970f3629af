package dashboard

import (
	"io/fs"
	"slices"
	"strings"
	"testing"

	"qserver"
	"qserver/admin/manual"
)

// These tests have no build tag, because CI may skip those with a browser after a change to the manual's prose.

// The prose that TestManual looks for in the browser.
const (
	manualTitle     = "The qserver manual"
	searchedHeading = "Rotate a password"
)

func TestManualHasTheBrowsedProse(t *testing.T) {
	index, err := fs.ReadFile(qserver.Manual(), "docs/README.md")
	if err != nil || !strings.Contains(string(index), manualTitle) {
		t.Errorf("the manual's first page lacks %q: %v", manualTitle, err)
	}

	found := manual.Suggest(qserver.Manual(), strings.ToLower(searchedHeading))
	if len(found) == 0 {
		t.Fatalf("%q finds nothing", searchedHeading)
	}
	section, err := manual.Read(qserver.Manual(), found[0])
	if heading, _, _ := strings.Cut(string(section), "\n"); err != nil || strings.TrimLeft(heading, "# ") != searchedHeading {
		t.Errorf("%q first finds %s (%v), want the section with that heading", searchedHeading, found[0], err)
	}
}

// manualSearches has messages as the program prints them, and tasks, each with the page that a reader needs.
var manualSearches = []struct{ query, page string }{
	{"data directory in use: /var/lib/qserver is open in process 4121; stop that process first", "troubleshooting"},
	{"SERVER_ERROR object too large for cache", "troubleshooting"},
	{"SERVER_ERROR out of memory storing object (disk full)", "troubleshooting"},
	{"CLIENT_ERROR bad data chunk", "troubleshooting"},
	{`level=WARN msg="TLS handshake failed" remote=10.0.0.7:51234 error=EOF`, "troubleshooting"},
	{"/srv/cluster/log: written by a newer qserver (cluster format 3; this version reads up to 2)", "troubleshooting"},
	{"no majority has confirmed this server's clock: nothing expires until one does", "clocks"},
	{"this server does not accept the host name in the request: add it to -admin-hosts", "security"},
	{"the backup omits corrupt messages: stop the server and run qserver check", "backup"},
	{"this server's records have diverged from the cluster's", "troubleshooting"},
	{"-max-item-size", "flags"},
	{`qserver_queue_messages{queue="mail",state="ready"}`, "metrics"},
	{"how do I restore a backup", "backup"},
	{"change a user's password", "security"},
	{"run a job every night with cron", "recurring"},
	{"migrating from Sidekiq", "rails-migration"},
	{"promote a slave to master", "replication"},
	{"rate limit a queue", "queues"},
	{"defrag to free disk space", "capacity"},
	{"replace a failed cluster node", "init"},
}

func TestManualSearches(t *testing.T) {
	for _, tt := range manualSearches {
		found := manual.Suggest(qserver.Manual(), tt.query)
		found = found[:min(len(found), 3)]
		if !slices.ContainsFunc(found, func(topic string) bool { return strings.HasPrefix(topic, tt.page+".md") }) {
			t.Errorf("%q finds %v, want %s", tt.query, found, tt.page)
		}
	}
}
