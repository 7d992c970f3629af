//go:build e2e

package system

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"qserver/e2e/support/harness"
)

const (
	loadBatch = 200
	// hangTime is how long a response may be overdue on a server that says it is ready. Servers notice a stall within 5 s.
	hangTime = 20 * time.Second
)

// repeat calls step until it is done, with a new connection after each error.
func (d *deployment) repeat(what string, step func(*harness.Conn) (done bool, err error)) {
	d.t.Helper()
	harness.Await(d.t, what, func() error {
		d.supervise()
		c, err := harness.Dial(d.entry.Addr)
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

// send sends commands and waits for the first response. If that hangs, no server may be ready.
func (d *deployment) send(c *harness.Conn, commands string) error {
	if _, err := io.WriteString(c, commands); err != nil {
		return err
	}
	hangs := func(wait time.Duration) bool {
		c.SetReadDeadline(time.Now().Add(wait))
		_, err := c.R.Peek(1)
		return errors.Is(err, os.ErrDeadlineExceeded)
	}
	if !hangs(hangTime) {
		return nil
	}
	for _, p := range d.nodes {
		if readyz(p) == nil && hangs(time.Second) {
			d.t.Fatalf("%s is ready, although %.20q hangs", p.HTTP, commands)
		}
	}
	return nil
}

func readyz(p *harness.Process) error { return p.GetJSON("/readyz", new(any)) }

// enqueue sends a batch of numbered jobs, and returns the last refusal.
func (d *deployment) enqueue(c *harness.Conn, size int, queueOf func(job int) string) (refusal string, err error) {
	var sets strings.Builder
	first := d.sent
	for ; d.sent < first+loadBatch; d.sent++ {
		fmt.Fprintf(&sets, "set %s 0 0 %d\r\n%0*d\r\n", queueOf(d.sent), size, size, d.sent)
	}
	if err := d.send(c, sets.String()); err != nil {
		return "", err
	}
	for job := first; job < d.sent; job++ {
		switch line, err := c.Line(); {
		case err != nil:
			return refusal, err
		case line == "STORED":
			d.pending[job] = queueOf(job)
		default:
			refusal = line
		}
	}
	return refusal, nil
}

func oneQueue(int) string { return "q" }

// fill enqueues until a job is refused with these words.
func (d *deployment) fill(size int, queueOf func(int) string, words string) {
	d.t.Helper()
	d.repeat("an enqueue is refused with "+words, func(c *harness.Conn) (bool, error) {
		d.pace()
		refusal, err := d.enqueue(c, size, queueOf)
		if refusal != "" && !strings.Contains(refusal, words) {
			err = errors.New(refusal)
		}
		return refusal != "", err
	})
}

// backlog enqueues until at least n jobs are pending.
func (d *deployment) backlog(n, size int) {
	d.t.Helper()
	d.repeat("enqueues are accepted", func(c *harness.Conn) (bool, error) {
		d.pace()
		refusal, err := d.enqueue(c, size, oneQueue)
		if len(d.pending) >= n {
			return true, nil
		}
		if refusal != "" {
			err = errors.New(refusal)
		}
		return false, err
	})
}

// reservedJob is a job that a worker has taken.
type reservedJob struct {
	job int
	key string // selects the reservation
}

// take sends one get with these options for each of the queues.
func (d *deployment) take(c *harness.Conn, queues []string, options string) (taken []reservedJob, err error) {
	if err := d.send(c, "gets "+strings.Join(queues, options+"\r\ngets ")+options+"\r\n"); err != nil {
		return nil, err
	}
	for _, queue := range queues {
		body, receipt, ok, err := c.Value()
		if err != nil {
			return taken, err
		}
		if job, _ := strconv.Atoi(body); ok {
			taken = append(taken, reservedJob{job, fmt.Sprintf("%s/id=%d", queue, receipt)})
		}
	}
	return taken, nil
}

// finish sends a command, with %s for the key, for each of the jobs. Their reservations may have ended.
func (d *deployment) finish(c *harness.Conn, jobs []reservedJob, command string) error {
	var commands strings.Builder
	for _, j := range jobs {
		fmt.Fprintf(&commands, command, j.key)
	}
	if len(jobs) == 0 {
		return nil
	}
	if err := d.send(c, commands.String()); err != nil {
		return err
	}
	for range jobs {
		if line, err := c.Line(); err != nil || strings.Contains(line, "ERROR") {
			return fmt.Errorf("%.20q: %q, %v", command, line, err)
		}
	}
	return nil
}

// drain takes and acks jobs until every confirmed one has been delivered, and the queue q is empty.
func (d *deployment) drain() {
	d.t.Helper()
	d.repeat("workers drain the queues", func(c *harness.Conn) (bool, error) {
		queues := []string{"q"}
		for _, queue := range d.pending {
			if queues = append(queues, queue); len(queues) == loadBatch {
				break
			}
		}
		taken, err := d.take(c, queues, "")
		if err != nil || len(taken) == 0 && len(d.pending) > 0 {
			return false, cmp.Or(err, fmt.Errorf("%d confirmed jobs were not delivered", len(d.pending)))
		}
		for _, j := range taken {
			delete(d.pending, j.job)
		}
		return len(taken) == 0, d.finish(c, taken, "delete %s\r\n")
	})
}
