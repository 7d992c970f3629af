//go:build e2e

package system

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// BenchmarkTargetTLSCommits counts the commits that a pipeline of 1,000 jobs takes on the production set-up. With TLS
// through a follower, the target is at most twice as many as in plaintext at the leader.
func BenchmarkTargetTLSCommits(b *testing.B) {
	const rounds = 21
	secure := harness.StartProduction(b)
	plain := harness.NewProduction(b, "-plain-memcached")
	plain.Start()

	secureLeader := secure.Leader()
	secureClient := secure.Follower().Connect(b)
	plainLeader := plain.Leader()
	plainClient := plainLeader.Connect(b)

	var withTLS, without []int
	for range rounds {
		withTLS = append(withTLS, commitsOfPipeline(b, secureLeader, secureClient))
		without = append(without, commitsOfPipeline(b, plainLeader, plainClient))
	}

	slices.Sort(withTLS)
	slices.Sort(without)
	got, control := withTLS[rounds/2], without[rounds/2]
	b.ReportMetric(float64(got), "commits-TLS")
	b.ReportMetric(float64(control), "commits-plaintext")
	if got > 2*control {
		b.Errorf("TLS through a follower took %d commits, want at most twice the %d of plaintext", got, control)
	}
}

func commitsOfPipeline(b *testing.B, leader *harness.Process, client *harness.Conn) int {
	const jobs = 1000
	set := "set q 0 0 500\r\n" + strings.Repeat("x", 500) + "\r\n"
	before := commitCount(b, leader)

	if _, err := client.Write([]byte(strings.Repeat(set, jobs))); err != nil {
		b.Fatal(err)
	}
	for i := range jobs {
		if reply, err := client.Line(); reply != "STORED" {
			b.Fatalf("set %d: got %q, %v; want STORED", i, reply, err)
		}
	}
	return commitCount(b, leader) - before
}

var commitCountMetric = regexp.MustCompile(`(?m)^qserver_commit_seconds_count (\d+)$`)

func commitCount(b *testing.B, leader *harness.Process) int {
	match := commitCountMetric.FindSubmatch(leader.Fetch(b, "/metrics"))
	if match == nil {
		b.Fatalf("no metric matches %s", commitCountMetric)
	}
	count, err := strconv.Atoi(string(match[1]))
	if err != nil {
		b.Fatal(err)
	}
	return count
}
