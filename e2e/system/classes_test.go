//go:build e2e

package system

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

var classesControl = flag.String("classes.control", "", "a server without job classes for BenchmarkTargetJobClasses; default: release 1.3")

// BenchmarkTargetJobClasses compares the server's CPU time per job, from enqueue to ack, with and without job classes and the
// job log, and with that of the previous release. The jobs are those of the four frameworks in turn. It prints a Markdown table.
func BenchmarkTargetJobClasses(b *testing.B) {
	const rounds = 9
	control := *classesControl
	if control == "" {
		control = harness.ReleaseBinary(b, "aa84459d")
	}
	current := harness.Binary(b)
	previous := harness.ReleaseBinary(b, harness.PreviousRelease())
	servers := [][]string{{control}, {current}, {current, "-job-log", "1GiB"}, {previous}, {previous, "-job-log", "1GiB"}}
	fmt.Println("| jobs at a time | control, µs | with classes, ratio | and the job log, ratio | with classes, to the previous release | and the job log, to the previous release |")
	fmt.Println("| ---: | ---: | ---: | ---: | ---: | ---: |")
	for _, load := range []struct {
		depth, jobs int
		server      int // that has a target
		target      float64
	}{{100, 100_000, 1, 1.05}, {1, 4000, 2, 1.25}} {
		var columns [5][]float64
		for round := range rounds {
			var took [5]float64
			for i := range servers {
				i = (i + round) % len(servers)
				took[i] = cpuOfJobs(b, servers[i], load.depth, load.jobs).Seconds() * 1e6 / float64(load.jobs)
			}
			for i, figure := range []float64{took[0], took[1] / took[0], took[2] / took[0], took[1] / took[3], took[2] / took[4]} {
				columns[i] = append(columns[i], figure)
			}
		}
		fmt.Printf("| %d |", load.depth)
		for _, c := range columns {
			slices.Sort(c)
			fmt.Printf(" %.3g (%.3g..%.3g) |", c[rounds/2], c[0], c[rounds-1])
		}
		fmt.Println()
		if got := columns[load.server][rounds/2]; got > load.target {
			b.Errorf("%d jobs at a time take %.2f times the CPU time, want at most %v", load.depth, got, load.target)
		}
	}
}

// cpuOfJobs returns the CPU time of a server that runs jobs from enqueue to ack.
func cpuOfJobs(b *testing.B, server []string, depth, jobs int) time.Duration {
	var sets []string
	for _, name := range []string{"activejob-mailer", "laravel-job", "celery-transport", "symfony-php"} {
		body, err := os.ReadFile("../../jobs/jobinfo/testdata/" + name + ".txt")
		if err != nil {
			b.Fatal(err)
		}
		sets = append(sets, fmt.Sprintf("set q 0 0 %d\r\n%s\r\n", len(body), body))
	}
	return cpuOfServer(b, server, depth, func(exchange func(commands, want string)) {
		for done := 0; done < jobs; done += depth {
			var batch strings.Builder
			for i := range depth {
				batch.WriteString(sets[(done+i)%len(sets)])
			}
			exchange(batch.String(), "STORED")
			exchange(strings.Repeat("get q\r\n", depth), "END")
			exchange(strings.Repeat("delete q\r\n", depth), "DELETED")
		}
	})
}

// cpuOfServer returns the CPU time of a server's whole life, which includes the work that it does in the background. Each
// exchange of load sends commands, and waits for depth replies of the wanted kind.
func cpuOfServer(b *testing.B, server []string, depth int, load func(exchange func(commands, want string))) time.Duration {
	p := &harness.Process{T: b, Program: server[:1], Dir: b.TempDir(), Addr: harness.AnyPort, Args: server[1:]}
	defer os.RemoveAll(p.Dir)
	p.Start()
	c := harness.MustDial(b, p.Addr)
	exchange := func(commands, want string) {
		fmt.Fprint(c, commands)
		for n := 0; n < depth; {
			if line, err := c.Line(); err != nil {
				b.Fatalf("waiting for %s: %v", want, err)
			} else if line == want {
				n++
			}
		}
	}
	load(exchange)
	c.Close()
	p.Stop()
	return p.Cmd.ProcessState.UserTime() + p.Cmd.ProcessState.SystemTime()
}

// BenchmarkTargetEnqueueWithoutJobLog compares the server's CPU time per enqueue with that of the previous release.
func BenchmarkTargetEnqueueWithoutJobLog(b *testing.B) {
	const rounds, depth, jobs, target = 9, 100, 100_000, 1.05
	servers := []string{harness.Binary(b), harness.ReleaseBinary(b, harness.PreviousRelease())}
	for _, queue := range []string{"q", "q/dedup=same"} {
		batch := strings.Repeat(fmt.Sprintf("set %s 0 0 1000\r\n%1000s\r\n", queue, "job"), depth)
		var ratios []float64
		for round := range rounds {
			var took [2]time.Duration
			for i := range servers {
				i = (i + round) % len(servers)
				took[i] = cpuOfServer(b, []string{servers[i], "-sync", "never"}, depth, func(exchange func(commands, want string)) {
					for range jobs / depth {
						exchange(batch, "STORED")
					}
				})
			}
			ratios = append(ratios, took[0].Seconds()/took[1].Seconds())
		}

		slices.Sort(ratios)
		fmt.Printf("set %s: %.3g (%.3g..%.3g) times the previous release\n", queue, ratios[rounds/2], ratios[0], ratios[rounds-1])
		if ratios[rounds/2] > target {
			b.Errorf("set %s takes %.2f times the CPU time, want at most %v", queue, ratios[rounds/2], target)
		}
	}
}
