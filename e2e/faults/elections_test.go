//go:build e2e

package faults

import (
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

var (
	trials       = flag.Int("leader.trials", 12, "faults of each kind in BenchmarkTargetElections")
	busyHostLoad = flag.Int("leader.load", 32, "busy processes in BenchmarkTargetBusyHost")
	busyHostTime = flag.Duration("leader.time", 20*time.Minute, "length of BenchmarkTargetBusyHost")
)

var electedLine = regexp.MustCompile(`this server leads the cluster.* term=(\d+)`)

// term returns the latest term in which a node has begun to lead.
func (c *busyCluster) term() (term int) {
	for _, node := range c.Nodes {
		for _, match := range electedLine.FindAllStringSubmatch(node.Output(), -1) {
			elected, _ := strconv.Atoi(match[1])
			term = max(term, elected)
		}
	}
	return term
}

// wantTerms reports how many terms have begun since the given one, and fails if they are more than most.
func (c *busyCluster) wantTerms(b *testing.B, since, most int) {
	c.Leader()
	terms := c.term() - since
	b.ReportMetric(float64(terms), "elections")
	if terms > most {
		b.Errorf("%d elections, want at most %d", terms, most)
	}
	c.finish()
}

// failOver applies a fault to each leader in turn. It reports the medians of the time and the terms until another leads.
func (c *busyCluster) failOver(b *testing.B, fault, mend func(*harness.Process)) (median time.Duration, terms int) {
	var times []time.Duration
	var termCounts []int
	for range *trials {
		leader, term := c.Leader(), c.term()
		begin := time.Now()
		fault(leader)
		for ; c.term() == term; time.Sleep(5 * time.Millisecond) {
			if time.Since(begin) > time.Minute {
				b.Fatal("no new leader within a minute")
			}
		}
		times, termCounts = append(times, time.Since(begin)), append(termCounts, c.term()-term)

		mend(leader)
		time.Sleep(time.Second)
	}
	c.finish()

	slices.Sort(times)
	slices.Sort(termCounts)
	median, terms = times[len(times)/2], termCounts[len(termCounts)/2]
	b.ReportMetric(median.Seconds(), "median-s")
	b.ReportMetric(slices.Max(times).Seconds(), "max-s")
	b.ReportMetric(float64(terms), "median-terms")
	b.ReportMetric(float64(slices.Max(termCounts)), "max-terms")
	return median, terms
}

// restartAs stops a node gracefully, and starts another program on its data.
func (c *busyCluster) restartAs(node *harness.Process, program string, flags ...string) {
	node.Stop()
	node.Program, node.Args = []string{program}, flags
	node.Start()
	c.Leader()
	time.Sleep(2 * time.Second)
}

// BenchmarkTargetElections counts and times the elections that faults cause.
func BenchmarkTargetElections(b *testing.B) {
	const failoverLimit = 1600 * time.Millisecond
	current, previous := harness.Binary(b), harness.ReleaseBinary(b, harness.PreviousRelease())

	b.Run("pauses", func(b *testing.B) {
		c := startBusyCluster(b)
		term := c.term()
		for range *trials {
			leader := c.Leader()
			leader.Suspend()
			time.Sleep(400 * time.Millisecond)
			leader.Resume()
			time.Sleep(2 * time.Second)
		}
		c.wantTerms(b, term, 0)
	})

	b.Run("gaps", func(b *testing.B) {
		needOwnNetwork(b)
		c := startBusyCluster(b)
		var ports []string
		for _, node := range c.Nodes {
			_, port, _ := net.SplitHostPort(c.Peer(node))
			ports = append(ports, port)
		}
		const rules = "table inet gap { chain lose { type filter hook input priority 0; tcp sport {%[1]s} drop; tcp dport {%[1]s} drop; }; }"

		term := c.term()
		for range *trials {
			c.Leader()
			nft(b, fmt.Sprintf(rules, strings.Join(ports, ",")))
			time.Sleep(650 * time.Millisecond)
			nft(b, "delete table inet gap")
			time.Sleep(3 * time.Second)
		}
		c.wantTerms(b, term, 1)
	})

	b.Run("kill", func(b *testing.B) {
		took, _ := startBusyCluster(b).failOver(b, (*harness.Process).Kill, func(node *harness.Process) { node.Start() })
		testmode.Target(b, "the median failover", took, failoverLimit)
	})

	b.Run("freeze", func(b *testing.B) {
		took, _ := startBusyCluster(b).failOver(b, (*harness.Process).Suspend, (*harness.Process).Resume)
		testmode.Target(b, "the median failover", took, failoverLimit)
	})

	b.Run("slow-disks", func(b *testing.B) {
		c := startBusyCluster(b)
		for _, disk := range c.disks {
			disk.DelaySyncs(100 * time.Millisecond)
		}
		if _, terms := c.failOver(b, (*harness.Process).Kill, func(node *harness.Process) { node.Start() }); terms > 1 {
			b.Errorf("the median failover took %d terms, want 1", terms)
		}
	})

	// Each release leads the other, both as the minority and as the majority.
	b.Run("upgrade", func(b *testing.B) {
		c := startBusyClusterOf(b, previous)
		term, transfers := c.term(), 0
		for _, program := range []string{current, previous} {
			for _, node := range c.Nodes {
				if c.Leader() == node {
					transfers++
				}
				c.restartAs(node, program)

				c.TransferLeadership(b, node)
				transfers++
				time.Sleep(5 * time.Second)
			}
		}
		c.wantTerms(b, term+transfers, 0)
	})

	b.Run("mixed-timeouts", func(b *testing.B) {
		c := startBusyClusterOf(b, previous)
		node := c.Follower()
		c.restartAs(node, current, "-cluster-timeout", "3s")
		c.TransferLeadership(b, node)
		c.Leader()
		c.finish() // an idle leader sends nothing but heartbeats

		term := c.term()
		time.Sleep(15 * time.Second)
		c.wantTerms(b, term, 0)
	})
}

// needOwnNetwork skips a benchmark that changes the firewall, unless it runs in a network namespace of its own.
func needOwnNetwork(b *testing.B) {
	interfaces, err := net.Interfaces()
	if err != nil {
		b.Fatal(err)
	}
	if slices.ContainsFunc(interfaces, func(i net.Interface) bool { return i.Flags&(net.FlagUp|net.FlagLoopback) == net.FlagUp }) {
		b.Skip("run it under unshare -n, after ip link set lo up")
	}
}

func nft(b *testing.B, command string) {
	if out, err := harness.BoundedCommand(b, testmode.NeedProgram(b, "nft"), command).CombinedOutput(); err != nil {
		b.Fatalf("nft %s: %v: %s", command, err, out)
	}
}

// BenchmarkTargetBusyHost runs light work beside processes that use all the CPU time that they can get.
func BenchmarkTargetBusyHost(b *testing.B) {
	c := startBusyCluster(b)
	term := c.term()
	for range *busyHostLoad {
		harness.Spawn(b, exec.Command("sh", "-c", "while :; do :; done"))
	}

	for begin := time.Now(); time.Since(begin) < *busyHostTime; {
		time.Sleep(min(5*time.Minute, *busyHostTime))
		load, _ := os.ReadFile("/proc/loadavg")
		b.Logf("after %v: %d elections, load %s", time.Since(begin).Round(time.Second), c.term()-term, load)
	}
	c.wantTerms(b, term, 0)
}
