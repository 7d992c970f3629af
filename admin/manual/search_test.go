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
		{"127.0.0.2:27202: no leader: qserver cluster shows why", "recovery.md#cluster-failures"},
		{"SERVER_ERROR read-only: this is a slave of 127.0.0.1:27112", "troubleshooting.md"},
		{"CLIENT_ERROR invalid value for queue option lease", "troubleshooting.md#the-command-is-invalid"},
		{"Client sent an HTTP request to an HTTPS server.", "troubleshooting.md#connections"},
		{`time=2027-01-03T08:46:42.355Z level=WARN msg="flush_all refused" peer=127.0.0.1:54932`, "troubleshooting.md"},
		{"Dalli::DalliError: Response error 130: Out of memory", "troubleshooting.md#if-your-library"},
		{"Error: MemJS SET: Out of memory", "troubleshooting.md"},
		{"MEMORY ALLOCATION FAILURE", "troubleshooting.md#if-your-library"},
		{"CLIENT_ERROR this server has no users: send no login", "access.md#if-the-server-has-no-users"},
		{"0.0.0.0", "security.md"},

		// Tasks in everyday words
		{"roll back to previous version", "upgrading.md#downgrading"},
		{"rollback", "upgrading.md"},
		{"undelete jobs", "import.md"},
		{"undo a purge", "import.md#bring-back-a-backups-jobs"},
		{"accidentally deleted jobs", "import.md"},
		{"delete all jobs in a queue", "commands.md"},
		{"clear queue", "commands.md"},
		{"queue length", "http.md#count-messages"},
		{"forgot password", "security.md"},
		{"throttle jobs", "queues.md"},
		{"zero downtime restart", "cluster.md"},

		// Terms of other systems
		{"visibility timeout", "concepts.md#leases-and-receipts"},
		{"ChangeMessageVisibility", "concepts.md#leases-and-receipts"},
		{"ReceiptHandle", "concepts.md#leases-and-receipts"},
		{"maxReceiveCount", "retries.md"},
		{"MessageGroupId", "groups.md"},
		{"MessageDeduplicationId", "queues.md#deduplication"},
		{"WaitTimeSeconds", "protocol.md"},
		{"ApproximateNumberOfMessages", "http.md#count-messages"},
		{"MessageRetentionPeriod", "queues.md"},
		{"PurgeQueue", "commands.md"},
		{"long polling", "protocol.md"},
		{"basic.nack", "protocol.md"},
		{"prefetch_count", "protocol.md"},
		{"x-dead-letter-exchange", "retries.md#dead-letters"},
		{"x-max-length", "queues.md"},
		{"x-message-ttl", "queues.md"},
		{"publisher confirms", "durability.md"},
		{"vhost", "connecting.md#sharing-a-server"},
		{"fanout exchange", "comparison.md"},
		{"perform_in", "queues.md#delays-and-expiry"},
		{"morgue", "retries.md#dead-letters"},
		{"poison pill", "retries.md"},
		{"split brain", "cluster.md"},
		{"exactly once", "concepts.md#at-least-once-delivery"},

		// Typos
		{"kuberentes", "kubernetes.md"},
		{"bakcup", "backup.md"},
		{"promethues alerts", "monitoring.md"},
		{"dashbord", "dashboard.md"},
		{"deadletter", "retries.md"},
		{"VisiblityTimeout", "concepts.md#leases-and-receipts"},
	} {
		got := Suggest(qserver.Manual(), tt.query)
		got = got[:min(len(got), 3)]
		if !slices.ContainsFunc(got, func(topic string) bool { return strings.HasPrefix(topic, tt.want) }) {
			t.Errorf("%q finds %v, want %s", tt.query, got, tt.want)
		}
	}
}

// A reader who misses jobs needs the list of causes before any procedure for a disaster.
func TestLostJobsLeadToTheirCauses(t *testing.T) {
	const want = "troubleshooting.md#lost-or-missing-jobs"
	for _, query := range []string{"lost jobs", "missing jobs", "jobs vanish", "jobs disappear"} {
		if got := Suggest(qserver.Manual(), query); slices.Index(got, want) != 0 {
			t.Errorf("%q finds %v, want %s first", query, got, want)
		}
	}
}

// A reader without a leader may be on the only node that has the data, so the excerpt must not advise discarding it.
func TestExcerptForLostQuorum(t *testing.T) {
	var text strings.Builder
	results, _ := search(qserver.Manual(), "no leader: qserver cluster shows why")
	for _, span := range results[0].Excerpt {
		text.WriteString(span.Text)
	}
	if want := "Bring the nodes or the network back"; !strings.Contains(text.String(), want) {
		t.Errorf("got %q, want %q", &text, want)
	}
}

func TestPastedHintComesFirst(t *testing.T) {
	if got := Suggest(qserver.Manual(), "docs/production.md"); slices.Index(got, "production.md") != 0 {
		t.Errorf("got %v, want production.md first", got)
	}
}

func TestCorrections(t *testing.T) {
	known := newVocabulary([]section{{passages: []string{"backup backups lease lease least dead letter log RabbitMQ"}}})
	for text, want := range map[string]string{
		"bakcup":                    "backup instead of bakcup",
		"abckup":                    "backup instead of abckup",
		"bacup":                     "backup instead of bacup",
		"Backuup":                   "backup instead of Backuup",
		"leasx":                     "lease instead of leasx", // more frequent than "least"
		"deadletters":               "dead letters instead of deadletters",
		"MaxBakcupAge":              "backup instead of Bakcup",
		"least leased RabbitMQ":     "", // known
		"bkacpu lgo backup2 バックアップ": "",
	} {
		if _, got := parseQuery(text, known); strings.Join(got, ", ") != want {
			t.Errorf("%s: got %q, want %q", text, got, want)
		}
	}

	if _, got := parseQuery(strings.Repeat("bakcup ", 1000), known); len(got) != maxCorrections {
		t.Errorf("a long query had %d corrections, want %d", len(got), maxCorrections)
	}
}

func TestSplitCamelCase(t *testing.T) {
	for _, want := range []string{"max Receive Count", "FIFO Queue", "Message Group Id", "Group ID", "DLQs", "plain"} {
		if got := strings.Join(splitCamelCase(strings.ReplaceAll(want, " ", "")), " "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
