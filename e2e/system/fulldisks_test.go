//go:build e2e

package system

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"qserver/internal/harness"
	"qserver/internal/testdisk"
)

const equalDiskBytes = 64 << 20

var defaultLimits = []string{"-ulim", "64MiB", "-memory", "64MiB"}

// diskLoad fills disks with numbered jobs, and drains them.
type diskLoad struct {
	t       *testing.T
	sent    int
	pending map[int]bool // stored, and not yet delivered
}

const diskLoadBatch = 200

func newDiskLoad(t *testing.T) *diskLoad { return &diskLoad{t: t, pending: make(map[int]bool)} }

// repeat calls step until it is done, with a new connection after each error.
func (l *diskLoad) repeat(what string, server *harness.Process, step func(*harness.Conn) (done bool, err error)) {
	l.t.Helper()
	harness.Await(l.t, what, func() error {
		c, err := harness.Dial(server.Addr)
		if err != nil {
			return err
		}
		defer c.Close()
		for {
			if done, err := step(c); done || err != nil {
				return err
			}
		}
	})
}

// enqueue sends a batch of jobs, and reports whether a full disk refused any.
func (l *diskLoad) enqueue(c *harness.Conn) (full bool, err error) {
	var sets []byte
	first := l.sent
	for ; l.sent < first+diskLoadBatch; l.sent++ {
		sets = fmt.Appendf(sets, "set q 0 0 2000\r\n%02000d\r\n", l.sent)
	}
	if _, err := c.Write(sets); err != nil {
		return false, err
	}
	for job := first; job < l.sent; job++ {
		switch line, err := c.Line(); {
		case line == "STORED":
			l.pending[job] = true
		case strings.Contains(line, "disk full"):
			full = true
		default:
			return false, fmt.Errorf("set: %q, %v", line, err)
		}
	}
	return full, nil
}

// fill enqueues until a checkpoint no longer frees enough space for another job.
func (l *diskLoad) fill(server *harness.Process) {
	l.t.Helper()
	for before := -1; len(l.pending) > before; {
		before = len(l.pending)
		l.repeat("the disk fills up", server, l.enqueue)
		time.Sleep(1200 * time.Millisecond) // the server checks its disk every second; a slower one merely stays less full
	}
	l.t.Logf("%d jobs fill the disk", len(l.pending))
}

// work takes and acks a batch of jobs, and reports whether the queue is empty.
func (l *diskLoad) work(c *harness.Conn) (empty bool, err error) {
	if _, err := io.WriteString(c, strings.Repeat("get q\r\n", diskLoadBatch)); err != nil {
		return false, err
	}
	taken := 0
	for range diskLoadBatch {
		body, _, ok, err := c.Value()
		if err != nil {
			return false, err
		}
		if job, _ := strconv.Atoi(body); ok {
			delete(l.pending, job)
			taken++
		}
	}
	if taken == 0 && len(l.pending) > 0 {
		return false, fmt.Errorf("%d jobs were not delivered", len(l.pending))
	}
	if _, err := io.WriteString(c, strings.Repeat("delete q\r\n", taken)); err != nil {
		return false, err
	}
	for range taken {
		if line, err := c.Line(); line != "DELETED" {
			return false, fmt.Errorf("delete: %q, %v", line, err)
		}
	}
	return taken == 0, nil
}

// drain works off every job, and waits until the server accepts new ones.
func (l *diskLoad) drain(server *harness.Process) {
	l.t.Helper()
	l.repeat("workers drain the queue", server, l.work)
	l.repeat("enqueues resume", server, func(c *harness.Conn) (bool, error) {
		full, err := l.enqueue(c)
		if full {
			err = errors.New("disk full")
		}
		return true, err
	})
}

func TestPairDrainsFullDisks(t *testing.T) {
	for _, event := range []string{"nothing", "restart"} {
		t.Run(event, func(t *testing.T) {
			start := func(args ...string) *harness.Process {
				dir, _ := testdisk.Small(t, equalDiskBytes)
				p := harness.NewNode(t, dir, harness.FreeAddress(t), append(append(args, "-admin", harness.FreeAddress(t)), defaultLimits...)...)
				p.Start()
				return p
			}
			master := start("-sid", "1")
			slave := start("-sid", "2", "-mhost", "127.0.0.1", "-mport", master.HTTPPort(),
				"-repl-secret-file", filepath.Join(master.Dir, "token"))
			load := newDiskLoad(t)
			load.fill(master)
			if event == "restart" {
				master.Kill()
				slave.Kill()
				master.Start()
				slave.Start()
			}
			load.drain(master)
			harness.Eventually(t, "the slave applies the acks", func() bool { return slave.Stat("q_items") == len(load.pending) })
		})
	}
}
