//go:build e2e

package workers

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

var (
	clusterRounds   = flag.Int("cluster.rounds", 9, "rounds of the benchmark of the secure cluster")
	clusterDuration = flag.Duration("cluster.duration", 1500*time.Millisecond, "how long each of its measurements enqueues")
)

// lastWithoutSearch is the last release whose clients stay with the first host that works.
const lastWithoutSearch = "64f2fe7a"

// clusterMeasures names the rates that a round measures, in order.
var clusterMeasures = [...]string{"enqueues", "jobs worked", "enqueues after a failover", "jobs worked after a failover"}

// clusterBuild is a version of the server and the Go package, with a cluster of its own.
type clusterBuild struct {
	b       *testing.B
	name    string
	program string
	hosts   int // how many nodes the program's URL names
	prod    *harness.Production
	rates   [len(clusterMeasures)][]float64 // per second, for each round

	// These belong to the current round.
	nodes     []*harness.Process // in the order of the URL
	cmd       *exec.Cmd
	steps     io.WriteCloser
	responses io.Reader
}

// BenchmarkTargetSecureCluster compares this version with lastWithoutSearch on the production set-up, and prints a Markdown
// table. A Go program with 64 connections, and a follower first in its URL, enqueues jobs and then works them. It does so
// again after a transfer of the leadership. A second cluster of this version is the control.
func BenchmarkTargetSecureCluster(b *testing.B) {
	const target = 1.4
	program := clusterProgram(b, harness.Package(b, "go"))
	current := newClusterBuild(b, "this version", harness.Binary(b), program)
	control := newClusterBuild(b, "control", harness.Binary(b), program)
	old := newClusterBuild(b, lastWithoutSearch, harness.ReleaseBinary(b, lastWithoutSearch),
		clusterProgram(b, releasedGoPackage(b, lastWithoutSearch)))

	// With all hosts, a slow handshake would send some of the old client's connections to the leader by chance.
	old.hosts = 1

	order := []*clusterBuild{old, current, control}
	for round := range *clusterRounds {
		fmt.Printf("round %d, at %.0f s\n", round+1, b.Elapsed().Seconds())
		runClusterRound(order)
		order = append(order[1:], order[0])
	}

	fmt.Printf("\n| per second | %s | %s | ratio | control |\n| --- | ---: | ---: | ---: | ---: |\n", old.name, current.name)
	for i, what := range clusterMeasures {
		gains, noise := benchRatios(current.rates[i], old.rates[i]), benchRatios(current.rates[i], control.rates[i])
		fmt.Printf("| %s | %s | %s | %s | %s |\n", what,
			benchSpread(old.rates[i], 0), benchSpread(current.rates[i], 0), benchSpread(gains, 2), benchSpread(noise, 2))
		if got := benchMedian(gains); got < target {
			b.Errorf("%s: %.2f times the rate of %s, want at least %v", what, got, old.name, target)
		}
	}
}

func runClusterRound(builds []*clusterBuild) {
	measureFrom := func(first int) {
		warmUpClusters(builds)
		for _, build := range builds {
			build.begin("measure", *clusterDuration)
			enqueues, worked := build.result()
			build.rates[first] = append(build.rates[first], enqueues)
			build.rates[first+1] = append(build.rates[first+1], worked)
		}
	}

	for _, build := range builds {
		build.startProgram()
		defer build.stopProgram()
	}
	measureFrom(0)

	for _, build := range builds {
		build.prod.TransferLeadership(build.b, build.nodes[2])
	}
	measureFrom(2)
}

// warmUpClusters gives the programs time to move to their leaders. The load is light, so all can warm up at once.
func warmUpClusters(builds []*clusterBuild) {
	for _, build := range builds {
		build.begin("warm", 4*time.Second)
	}
	for _, build := range builds {
		build.result()
	}
}

func releasedGoPackage(b *testing.B, release string) string {
	script := filepath.Join(harness.ReleaseSource(b, release), "scripts", "build-packages")
	file, err := exec.Command(script, b.TempDir(), "go").Output()
	if err != nil {
		b.Fatalf("building the Go package of %s: %v", release, err)
	}
	return strings.TrimSpace(string(file))
}

// clusterProgram builds the benchmark's application with a package file.
func clusterProgram(b *testing.B, file string) string {
	dir := b.TempDir()
	if err := goInstall(file, "testdata/bench/cluster", dir); err != nil {
		b.Fatal(err)
	}
	return filepath.Join(dir, "app")
}

func newClusterBuild(b *testing.B, name, server, program string) *clusterBuild {
	prod := harness.NewProductionOf(b, server)
	prod.Start()
	return &clusterBuild{b: b, name: name, program: program, hosts: len(prod.Nodes), prod: prod}
}

// startProgram orders the URL as a node that follows throughout the round, the leader, and the next leader.
func (c *clusterBuild) startProgram() {
	c.nodes = slices.Insert(c.prod.Followers(), 1, c.prod.Leader())
	var addresses []string
	for _, node := range c.nodes[:c.hosts] {
		addresses = append(addresses, node.Addr)
	}
	c.cmd = exec.Command(c.program, c.prod.URL("app", addresses...))
	c.cmd.Stderr = os.Stderr

	var inErr, outErr error
	c.steps, inErr = c.cmd.StdinPipe()
	c.responses, outErr = c.cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, c.cmd.Start()); err != nil {
		c.b.Fatal(err)
	}
}

// stopProgram lets the last acks arrive first. Otherwise their jobs would return in a later round.
func (c *clusterBuild) stopProgram() {
	defer c.cmd.Wait()
	defer c.steps.Close()

	leader := c.prod.Leader()
	harness.Eventually(c.b, "an empty queue", func() bool { return leader.State(c.b, "jobs").Items == 0 })
}

func (c *clusterBuild) begin(step string, duration time.Duration) {
	fmt.Fprintln(c.steps, step, duration) // result reports a program that has ended
}

func (c *clusterBuild) result() (enqueues, worked float64) {
	if _, err := fmt.Fscanln(c.responses, &enqueues, &worked); err != nil {
		c.b.Fatalf("the program of %s gave no result: %v", c.name, err)
	}
	return enqueues, worked
}

// benchRatios divides the samples of each round.
func benchRatios(of, by []float64) (ratios []float64) {
	for round := range of {
		ratios = append(ratios, of[round]/by[round])
	}
	return ratios
}
