//go:build e2e

package system

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
	"qserver/storage/datadir"
)

// TestExhaustion uses up a resource on all servers at once, and then restarts them or fails over. Workers must get every confirmed job,
// after which everything must recover without an operator.
func TestExhaustion(t *testing.T) {
	t.Parallel()
	for k, resource := range []struct {
		name           string
		diskBytes      int64
		wrapper, flags []string
		exhaust        func(d *deployment, event func())
	}{
		{name: "disk", diskBytes: 64 << 20, flags: []string{"-memory", "64MiB"}, exhaust: exhaustDisk},
		{name: "memory", exhaust: exhaustMemory},
		{name: "descriptors", exhaust: exhaustDescriptors},
		{name: "connections", wrapper: []string{"sh", "-c", `ulimit -n 512; exec "$0" "$@"`}, exhaust: exhaustConnections},
		{name: "reservations", flags: []string{"-max-held", "1000"}, exhaust: exhaustReservations},
		{name: "length", exhaust: exhaustQueueLength},
	} {
		for i, topology := range []string{"single", "pair", "cluster"} {
			for j, event := range []struct {
				name string
				do   func(*deployment)
			}{{"nothing", func(*deployment) {}}, {"restart", (*deployment).restart}, {"failover", (*deployment).failOver}} {
				if topology == "single" && event.name == "failover" {
					continue
				}
				t.Run(resource.name+"/"+topology+"/"+event.name, func(t *testing.T) {
					// CI exhausts the disk in each topology, and the other resources in one. Each topology has its own event.
					if i != j || resource.name != "disk" && i != k%3 {
						testmode.NeedFull(t)
					}
					t.Parallel()
					d := deploy(t, i+1, cmp.Or(resource.diskBytes, 512<<20), resource.wrapper, resource.flags...)
					d.paced = resource.name == "disk" && event.name == "failover"
					d.backlog(loadBatch, 10)
					resource.exhaust(d, func() {
						t.Logf("%d jobs are pending", len(d.pending))
						event.do(d)
					})
					d.wantRecovery()
				})
			}
		}
	}
}

// exhaustDisk enqueues until a checkpoint no longer frees enough space for another job.
func exhaustDisk(d *deployment, event func()) {
	for before := -1; len(d.pending) > before; {
		before = len(d.pending)
		d.fill(2000, oneQueue, "disk full")
		time.Sleep(1200 * time.Millisecond) // the server checks its disk every second; a slower one merely stays less full
	}
	event()
}

// exhaustMemory exceeds -memory with messages, and then creates queues, which cannot leave memory, up to their limit.
func exhaustMemory(d *deployment, event func()) {
	d.backlog(5000, 2000)
	d.fill(10, func(job int) string { return fmt.Sprintf("%0220d", job) }, "out of memory")
	event()
}

// exhaustDescriptors lets no server open another file until an enqueue has failed or hung.
func exhaustDescriptors(d *deployment, event func()) {
	var c *harness.Conn
	harness.Await(d.t, "a connection", func() error {
		c = harness.MustDial(d.t, d.entry.Addr)
		_, err := d.enqueue(c, 10, oneQueue)
		return err
	})
	limit := func(files uint64) {
		for _, p := range d.nodes {
			if !p.Running() {
				continue
			}
			if err := unix.Prlimit(p.Pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: files, Max: 1024}, nil); err != nil && !errors.Is(err, unix.ESRCH) {
				d.t.Fatal(err)
			}
		}
	}
	d.supervised = len(d.nodes) == 3 // a deposed leader exits if it cannot reopen its store
	limit(0)
	for refusal, err := "", error(nil); refusal == "" && err == nil; {
		giveUp := time.AfterFunc(3*time.Second, func() { c.Close() })
		refusal, err = d.enqueue(c, 2000, oneQueue)
		giveUp.Stop()
	}
	limit(1024)
	event()
}

// exhaustConnections connects as many clients to each server as its descriptors allow.
func exhaustConnections(d *deployment, event func()) {
	for _, p := range d.nodes {
		for refused := false; !refused; {
			c := harness.MustDial(d.t, p.Addr)
			defer c.Close()
			io.WriteString(c, "get empty\r\n")
			line, err := c.Line()
			refused = err != nil || strings.Contains(line, "too many open connections")
		}
	}
	event()
}

// exhaustReservations leases jobs up to -max-held and the server's limit, and releases them after the event.
func exhaustReservations(d *deployment, event func()) {
	const jobs = 2400 // with their errors, about 1,600 reach the limit
	d.backlog(jobs, 10)
	batch, failed := slices.Repeat([]string{"q"}, loadBatch), make(map[int]bool)
	d.repeat("every job fails", func(c *harness.Conn) (bool, error) {
		taken, err := d.take(c, batch, "")
		if err == nil {
			err = d.finish(c, taken, "set %s/fail/delay=0/position=back 0 0 4000\r\n"+strings.Repeat("e", 4000)+"\r\n")
		}
		for _, j := range taken {
			failed[j.job] = true
		}
		return len(failed) >= jobs, err
	})
	var leased []reservedJob
	for before := -1; len(leased) > before; {
		before = len(leased)
		d.repeat("a get misses", func(c *harness.Conn) (bool, error) {
			taken, err := d.take(c, batch, "/lease=40") // it ends in time if an election loses the response
			leased = append(leased, taken...)
			return len(taken) == 0, err
		})
	}
	d.t.Logf("%d jobs are leased", len(leased))
	event()
	d.repeat("the jobs are released", func(c *harness.Conn) (bool, error) { return true, d.finish(c, leased, "delete %s/requeue\r\n") })
}

// exhaustQueueLength fills one queue to max_items and another to max_bytes.
func exhaustQueueLength(d *deployment, event func()) {
	for queue, limit := range map[string]string{"q": "max_items=500", "bytes": "max_bytes=4KiB"} {
		harness.Await(d.t, limit, func() error {
			_, err := harness.Run(d.t, "set", queue, limit, "-admin", d.entry.HTTP)
			return err
		})
		d.fill(10, func(int) string { return queue }, "NOT_STORED")
	}
	event()
}

// A replica that falls behind while the disks fill up needs a snapshot, or receives the missing entries faster than it applies them.
func TestLaggingReplicaOnFullDisks(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{2, 3} {
		for _, jobs := range []int{loadBatch, 7000} {
			t.Run(fmt.Sprintf("%d nodes/after %d jobs", nodes, jobs), func(t *testing.T) {
				if jobs == loadBatch {
					testmode.NeedFull(t)
				}
				t.Parallel()
				d := deploy(t, nodes, 64<<20, nil, "-memory", "64MiB")
				d.paced = true
				d.backlog(jobs, 2000)
				d.paced = false
				replica := d.nodes[(slices.Index(d.nodes, d.entry)+1)%nodes]
				replica.Suspend()
				exhaustDisk(d, replica.Resume)
				exhaustDisk(d, d.wantRecovery)
			})
		}
	}
}

// A follower must save a small file before it can shorten its Raft log, even if its disk has no free block.
func TestFollowerWithNoFreeBlock(t *testing.T) {
	t.Parallel()
	d := deploy(t, 3, 1<<30, nil, "-ulim", "64KiB", "-memory", "64MiB")
	d.backlog(4000, 2000) // the Raft log has two full segments, and space in its third
	follower := d.nodes[(slices.Index(d.nodes, d.entry)+1)%3]
	d.awaitReplicas(0)
	// With a second link, deleting the reserve frees nothing, as if another writer took the space at once.
	harness.Await(t, "the reserve gets a second link", func() error {
		return os.Link(filepath.Join(follower.Dir, "cluster", "reserve.tmp"), filepath.Join(follower.Dir, "..", "link"))
	})
	harness.Await(t, "the disk shrinks to what is used", func() error {
		free, total, _ := datadir.Space(follower.Dir)
		if info, err := os.Stat(filepath.Join(follower.Dir, "cluster", "snapshot.tmp")); err != nil || info.Size() == 0 {
			return errors.New("no space is set aside for the next snapshot")
		}
		return unix.Mount("none", filepath.Dir(follower.Dir), "tmpfs", unix.MS_REMOUNT, fmt.Sprint("size=", total-free))
	})
	d.backlog(7000, 2000)
	harness.Eventually(t, "the Raft log shrinks", func() bool {
		_, err := os.Stat(filepath.Join(follower.Dir, "cluster", "log", "0000000000000001.ulog"))
		return errors.Is(err, os.ErrNotExist)
	})
}

// A leader with a larger disk must not fill those of the others, because it needs one of them to commit acks.
func TestLeaderKeepsSpaceOnAMajority(t *testing.T) {
	t.Parallel()
	d := deploy(t, 3, 256<<20, nil)
	d.backlog(loadBatch, 10)
	var fillers []string
	for _, p := range d.nodes {
		if p == d.entry {
			continue
		}
		f, err := os.Create(filepath.Join(p.Dir, "..", "filler"))
		if err != nil {
			t.Fatal(err)
		}
		free, _, err := datadir.Space(p.Dir)
		if err := errors.Join(err, unix.Fallocate(int(f.Fd()), 0, 0, free-24<<20), f.Close()); err != nil {
			t.Fatal(err)
		}
		fillers = append(fillers, f.Name())
	}
	d.repeat("enqueues are refused", func(c *harness.Conn) (bool, error) {
		refusal, err := d.enqueue(c, 10, oneQueue)
		if !strings.Contains(refusal, "disk full") {
			return false, fmt.Errorf(`enqueue: got %q, %v, want a refusal with "disk full"`, refusal, err)
		}
		return true, nil
	})
	d.drain()
	for _, filler := range fillers {
		if err := os.Remove(filler); err != nil {
			t.Fatal(err)
		}
	}
	d.wantRecovery()
}
