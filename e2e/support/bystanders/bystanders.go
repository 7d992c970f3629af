// Package bystanders checks that the isolation of suspects does not hold up healthy jobs. Each Row of Table puts one
// bad job ahead of ten healthy ones, and Row.Play runs them with one kind of worker.
//
// The workers speak the memcached protocol from a single goroutine, so the table works both with a fake clock and
// against a real server.
package bystanders

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"
)

// The caller sets max_deliveries for Queue to MaxDeliveries. The healthy jobs must finish within Limit.
const (
	Queue         = "mail"
	MaxDeliveries = "4"
	Limit         = 10 * time.Second
)

// The healthy jobs arrive one by one, so that some are running whenever the bad job's lease expires.
const (
	healthyJobs     = 10
	arrivalInterval = 700 * time.Millisecond
	runTime         = 600 * time.Millisecond

	leaseSeconds = 3
	pollInterval = 25 * time.Millisecond
	timeToFault  = 100 * time.Millisecond // from the start of the bad job
	timeToNotice = 500 * time.Millisecond // until a supervisor replaces a worker that is stuck
)

// Kind is how a worker declares itself.
type Kind string

// The kinds of worker. A plain one runs one job at a time, and the others four.
const (
	Plain      Kind = "plain"
	Concurrent Kind = "concurrent"
	Slots      Kind = "slots"
	Process    Kind = "Pprocess" // with a connection for each slot
)

// Fault is what the bad job does.
type Fault string

// The faults.
const (
	NeverAnswered Fault = "never answered" // its slot goes on to the next job
	Hangs         Fault = "hangs"          // it occupies its slot for good
	Freezes       Fault = "freezes"        // the whole worker stops, and its connections stay open
	Crashes       Fault = "crashes"        // the worker's connections close
)

// Row is one case of the table.
type Row struct {
	Kind  Kind
	Fault Fault
}

func (r Row) String() string { return fmt.Sprintf("%s/%s", r.Kind, r.Fault) }

// Table returns each fault with each kind of worker.
func Table() (rows []Row) {
	for _, kind := range []Kind{Plain, Concurrent, Slots, Process} {
		for _, fault := range []Fault{NeverAnswered, Hangs, Freezes, Crashes} {
			rows = append(rows, Row{Kind: kind, Fault: fault})
		}
	}
	return rows
}

// Play runs the row on an empty queue. It returns an error unless all healthy jobs are acked within Limit.
func (r Row) Play(t testing.TB, dial func() (net.Conn, error)) error {
	p := &player{Row: r, t: t, dial: dial}
	producer := p.connect()
	producer.enqueue("bad")
	p.startWorker()

	began := time.Now()
	for enqueued := 0; p.acked < healthyJobs; time.Sleep(pollInterval) {
		elapsed := time.Since(began)
		if elapsed > Limit {
			return fmt.Errorf("%d of %d healthy jobs have run after %v", p.acked, healthyJobs, Limit)
		}

		if enqueued < healthyJobs && elapsed >= time.Duration(enqueued)*arrivalInterval {
			producer.enqueue("healthy")
			enqueued++
		}
		p.step()
	}

	t.Logf("the healthy jobs took %v", time.Since(began).Round(pollInterval))
	return nil
}

// player is a worker and its supervisor.
type player struct {
	Row
	t    testing.TB
	dial func() (net.Conn, error)

	starts    int
	getFlags  string
	slots     []*slot
	replaceAt time.Time // zero unless the worker is stuck
	acked     int
}

type slot struct {
	conn    *conn
	job     string // "": the slot is free
	receipt string
	endsAt  time.Time
	hung    bool
}

// startWorker replaces the worker, without closing the old one's connections.
func (p *player) startWorker() {
	p.starts++
	p.replaceAt = time.Time{}
	p.getFlags = map[Kind]string{
		Concurrent: " Lconcurrent",
		Slots:      " Lslots=4",
		Process:    fmt.Sprint(" Pprocess=", p.starts),
	}[p.Kind]

	p.slots = []*slot{{conn: p.connect()}}
	for p.Kind != Plain && len(p.slots) < 4 {
		next := &slot{conn: p.slots[0].conn}
		if p.Kind == Process {
			next.conn = p.connect()
		}
		p.slots = append(p.slots, next)
	}
}

// step ends the jobs that are due, and fills the free slots.
func (p *player) step() {
	if !p.replaceAt.IsZero() {
		if time.Now().After(p.replaceAt) {
			p.startWorker()
		}
		return
	}

	for _, s := range p.slots {
		isDue := s.job != "" && !s.hung && !time.Now().Before(s.endsAt)
		if isDue {
			if survives := p.endJob(s); !survives {
				return
			}
		}
		if s.job == "" {
			p.reserve(s)
		}
	}
}

func (p *player) reserve(s *slot) {
	reply := s.conn.ask(fmt.Sprintf("mg %s v c T%d%s", Queue, leaseSeconds, p.getFlags))
	if reply == "EN" {
		return
	}

	var size int
	if _, err := fmt.Sscanf(reply, "VA %d c%s", &size, &s.receipt); err != nil {
		p.t.Fatalf("got %q for a get, want a job or EN", reply)
	}

	s.job = s.conn.line()
	s.endsAt = time.Now().Add(runTime)
	if s.job == "bad" {
		s.endsAt = time.Now().Add(timeToFault)
	}
}

// endJob acks a healthy job, or lets the bad one do its harm. It reports whether the worker can go on.
func (p *player) endJob(s *slot) (survives bool) {
	switch {
	case s.job != "bad":
		if reply := s.conn.ask("md " + Queue + " Lid=" + s.receipt); reply == "HD" {
			p.acked++
		}
	case p.Fault == Crashes:
		for _, s := range p.slots {
			s.conn.Close()
		}
		p.startWorker()
		return false
	case p.Fault == Hangs && p.Kind != Plain:
		s.hung = true
		return true
	case p.Fault == Hangs, p.Fault == Freezes:
		p.replaceAt = time.Now().Add(timeToNotice)
		return false
	}

	s.job = ""
	return true
}

type conn struct {
	net.Conn
	t      testing.TB
	reader *bufio.Reader
}

func (p *player) connect() *conn {
	netConn, err := p.dial()
	if err != nil {
		p.t.Fatal(err)
	}

	p.t.Cleanup(func() { netConn.Close() })
	return &conn{Conn: netConn, t: p.t, reader: bufio.NewReader(netConn)}
}

func (c *conn) enqueue(body string) {
	if reply := c.ask(fmt.Sprintf("ms %s %d\r\n%s", Queue, len(body), body)); reply != "HD" {
		c.t.Fatalf("got %q for an enqueue, want HD", reply)
	}
}

// ask sends a command, and returns the first line of its response.
func (c *conn) ask(command string) string {
	c.SetDeadline(time.Now().Add(time.Minute))
	if _, err := fmt.Fprint(c, command, "\r\n"); err != nil {
		c.t.Fatal(err)
	}
	return c.line()
}

func (c *conn) line() string {
	line, err := c.reader.ReadString('\n')
	if err != nil {
		c.t.Fatal(err)
	}
	return strings.TrimSpace(line)
}
