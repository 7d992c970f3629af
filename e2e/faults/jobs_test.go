//go:build e2e

package faults

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"regexp"
	"slices"
	"time"

	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// The sizes of bodies. A few medium ones fill a segment of the log, and the tree stores a large one apart.
const smallJob, mediumJob, largeJob = 200, 12 << 10, 100 << 10

// Jobs alternate between these queues.
var queues = []string{"mail", "reports"}

// fate is what the replies to the clients promise about a job.
type fate int

const (
	unknown fate = iota // an enqueue or ack was not confirmed, so the job is there at most once
	stored
	acked
)

// A job's number is its index in state.jobs, and starts its body.
type job struct {
	queue, body string
	batch       string // the reference of the batch that it joins, if any
	fate        fate
}

// newJob records a job whose body is unique and does not compress, and returns its number.
func (tr *trial) newJob(size int) int {
	number := len(tr.jobs)
	random := rand.New(rand.NewPCG(uint64(number), 0))
	body := fmt.Appendf(nil, "%d ", number)
	for len(body) < size {
		body = fmt.Appendf(body, "%x", random.Uint64())
	}

	tr.jobs = append(tr.jobs, job{queue: queues[number%len(queues)], body: string(body)})
	return number
}

// identify returns the number of a delivered job, which must be one that was sent to that queue.
func (tr *trial) identify(queue, body string) int {
	tr.t.Helper()

	number := slices.IndexFunc(tr.jobs, func(j job) bool { return j.queue == queue && j.body == body })
	if number < 0 {
		tr.t.Fatalf("%s delivered a body that nobody enqueued there: %.40q (%d bytes)", queue, body, len(body))
	}
	return number
}

// dial connects to the memcached port.
func (s *server) dial() (*harness.Conn, error) {
	conn, err := net.Dial("tcp", s.Addr)
	if err != nil {
		return nil, err
	}

	conn.SetDeadline(time.Now().Add(*patience))
	return harness.NewConn(conn), nil
}

// ask sends a command, and returns an error unless the reply is the wanted one.
func ask(conn *harness.Conn, command, want string) error {
	fmt.Fprint(conn, command, "\r\n") // reading fails too if this does
	reply, err := conn.Line()
	if err == nil && reply != want {
		return errors.New(reply)
	}
	return err
}

// reserve returns the number of a queue's next job, or false if there is none.
func (s *server) reserve(conn *harness.Conn, queue string) (number int, ok bool, err error) {
	fmt.Fprintf(conn, "get %s\r\n", queue)
	body, _, ok, err := conn.Value()
	if err != nil || !ok {
		return 0, false, err
	}
	return s.tr.identify(queue, body), true, nil
}

// enqueue sends new jobs one by one, and stops at the first that is not confirmed.
func (s *server) enqueue(count, size int) error {
	conn, err := s.dial()
	if err != nil {
		return err
	}
	defer conn.Close()

	return s.sendJobs(conn, count, size, "")
}

// sendJobs is like enqueue, but the jobs join a batch unless its reference is empty.
func (s *server) sendJobs(conn *harness.Conn, count, size int, batch string) error {
	for range count {
		number := s.tr.newJob(size)
		j := &s.tr.jobs[number]
		j.batch = batch

		key := j.queue
		if batch != "" {
			key += "/join=" + batch
		}
		if err := ask(conn, fmt.Sprintf("set %s 0 0 %d\r\n%s", key, len(j.body), j.body), "STORED"); err != nil {
			return err
		}
		j.fate = stored
	}
	return nil
}

var errNoJob = errors.New("a queue with jobs delivers none")

// explainMiss returns the reason that the server gives for delivering none of a queue's jobs (rule 2), or errNoJob.
func (s *server) explainMiss(queue string) error {
	var state apitypes.Queue
	if err := s.GetJSON("/api/v1/queues/"+queue, &state); err == nil && state.Problem == apitypes.ProblemUnreadable {
		return errors.New(state.ProblemText)
	}

	// The queue may have restarted since, or the server may have exited.
	if regexp.MustCompile(`a queue is stopped.* queue=` + queue).MatchString(s.Output()) {
		return fmt.Errorf("%s was stopped", queue)
	}
	return errNoJob
}

// work takes and acks jobs one by one, and stops at the first failure.
func (s *server) work(count int) error {
	conn, err := s.dial()
	if err != nil {
		return err
	}
	defer conn.Close()

	for i := range count {
		queue := queues[i%len(queues)]
		number, ok, err := s.reserve(conn, queue)
		if err != nil {
			return err
		}
		if !ok {
			return s.explainMiss(queue)
		}

		j := &s.tr.jobs[number]
		if j.fate == acked {
			s.T.Errorf("job %d is delivered after its ack", number)
		}

		j.fate = unknown
		if err := ask(conn, "delete "+queue, "DELETED"); err != nil {
			return err
		}
		j.fate = acked
	}
	return nil
}

// verifyJobs checks that the server delivers every confirmed job with its body, has none twice, and has none that was
// acked. Its batches must fit those jobs. It leaves the jobs reserved, so that the next run has them again.
func (s *server) verifyJobs() {
	s.T.Helper()

	run := s.Cmd
	delivered := make(map[int]bool)
	results := make(map[string]batchStatus)
	s.tr.await(s.host+" delivers every job once", func() error {
		if s.Cmd != run {
			run = s.Cmd
			clear(delivered)
			clear(results)
		}

		// Each attempt needs its own connection, because one that holds a suspect gets no other job.
		conn, err := s.dial()
		if err != nil {
			return err
		}
		s.T.Cleanup(func() { conn.Close() })

		for _, queue := range queues {
			if err := s.reserveAll(conn, queue, delivered); err != nil {
				return err
			}
		}
		if err := s.compareJobs(conn, delivered); err != nil {
			return err
		}
		return s.compareBatches(conn, delivered, results)
	})
}

// reserveAll adds the numbers of a queue's ready jobs to delivered.
func (s *server) reserveAll(conn *harness.Conn, queue string, delivered map[int]bool) error {
	for {
		number, ok, err := s.reserve(conn, queue)
		if !ok {
			return err
		}
		delivered[number] = true
	}
}

// compareJobs returns an error unless the delivered jobs are the promised ones, and the server counts no others.
func (s *server) compareJobs(conn *harness.Conn, delivered map[int]bool) error {
	var missing, returned []int
	distinct := make(map[string]int)
	for number, j := range s.tr.jobs {
		if delivered[number] {
			distinct[j.queue]++
		}
		if j.fate == stored && !delivered[number] {
			missing = append(missing, number)
		}
		if j.fate == acked && delivered[number] {
			returned = append(returned, number)
		}
	}
	if len(missing) > 0 {
		return fmt.Errorf("%d confirmed jobs are missing: %v", len(missing), missing)
	}
	if len(returned) > 0 {
		return fmt.Errorf("acked jobs are back: %v", returned)
	}

	for _, queue := range queues {
		count, err := conn.Count(queue)
		if err != nil {
			return err
		}
		if count != distinct[queue] {
			return fmt.Errorf("%s counts %d jobs, but delivers %d different ones", queue, count, distinct[queue])
		}
	}
	return nil
}
