//go:build e2e

package system

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"qserver/e2e/support/harness"
)

// clusterLoad are clients that work with any server of a cluster, and connect to another one when a connection ends.
type clusterLoad struct {
	c         *members
	producers sync.WaitGroup
	workers   sync.WaitGroup
	ending    atomic.Bool  // producers end
	ended     atomic.Bool  // workers end
	stored    atomic.Int64 // enqueues that were answered STORED
	acked     atomic.Int64 // acks that were answered DELETED
}

const (
	clusterProducers, clusterQueues = 4, 2
	maxBacklog                      = 500 // messages that producers leave to the workers
)

// work starts clients. They go on until verify.
func (c *members) work(producers, workers int) {
	l := &clusterLoad{c: c}
	c.load = l
	for i := range producers {
		client := c.client(uint64(i))
		l.producers.Go(func() { l.produce(client, i) })
	}
	for i := range workers {
		client := c.client(uint64(1000 + i))
		l.workers.Go(func() { l.take(client, queueOf(i%clusterQueues)) })
	}
	c.t.Cleanup(l.end)
}

func (l *clusterLoad) end() {
	l.ending.Store(true)
	l.ended.Store(true)
	l.producers.Wait()
	l.workers.Wait()
}

// works waits until so many more messages were stored, and as many acked.
func (c *members) works(n int64) {
	c.t.Helper()
	stored, acked, begin := c.load.stored.Load(), c.load.acked.Load(), time.Now()
	c.await("clients work", func() error {
		if s, a := c.load.stored.Load()-stored, c.load.acked.Load()-acked; s < n || a < n {
			return fmt.Errorf("%d stored, %d acked, want %d", s, a, n)
		}
		return nil
	})
	c.t.Logf("%d messages were stored and acked within %v", n, time.Since(begin).Round(time.Millisecond))
}

// verify ends the producers, lets the workers take what is left, and finds what is wrong with the history. All servers must be there.
func (c *members) verify() {
	c.t.Helper()
	l := c.load
	l.ending.Store(true)
	l.producers.Wait()
	c.await("the queues are empty", func() error {
		left := 0
		for q := range clusterQueues {
			n, err := c.count(c.leader(), queueOf(q))
			if err != nil {
				return err
			}
			left += n
		}
		if left > 0 {
			return fmt.Errorf("%d messages are left", left)
		}
		return nil
	})
	l.end()
	c.whole()
	always := strings.Contains(strings.Join(c.args, " "), "-sync always")
	for i, err := range c.h.check(c.leads(), always) {
		if i == 20 {
			c.t.Error("and more")
			break
		}
		c.t.Error(err)
	}
	c.t.Log(c.h.summary())
}

// count is how many messages a queue has, as the leader says.
func (c *members) count(m *member, queue string) (int, error) {
	var list struct {
		Queues []struct {
			Name  string
			Items int
		}
	}
	if err := m.GetJSON("/api/v1/queues", &list); err != nil {
		return 0, err
	}
	for _, q := range list.Queues {
		if q.Name == queue {
			return q.Items, nil
		}
	}
	return 0, nil
}

// clusterClient is a client that has one connection at a time.
type clusterClient struct {
	c   *members
	rng *rand.Rand
	*harness.Conn
	only  *member // it connects to no other; nil: to any
	to    *member
	began time.Time // of the last command
}

func (c *members) client(number uint64) *clusterClient {
	return &clusterClient{c: c, rng: rand.New(rand.NewPCG(c.k.seed, number))}
}

// answerTime is within what a server must answer, or end the connection: clients wait three seconds for a leader.
func (c *members) answerTime() time.Duration {
	if hasTargets(c.t) {
		return 8 * time.Second
	}
	return harness.Timeout
}

// awayTime is how long clients wait for a server that is paused or cut off.
const awayTime = 500 * time.Millisecond

var errNotReached = errors.New("the server can't be reached")

// connect connects to any server, if there is no connection. It returns false if none was reached.
func (c *clusterClient) connect() bool {
	if c.Conn != nil {
		return true
	}
	if c.to = c.only; c.to == nil {
		c.to = c.c.list[c.rng.IntN(len(c.c.list))]
	}
	nc, err := c.c.dial(c.to.Addr)
	if err != nil {
		time.Sleep(10 * time.Millisecond)
		return false
	}
	c.Conn = harness.NewConn(nc)
	c.to.conns.Store(nc, nil)
	return true
}

// send sends a command whose answer must come in time.
func (c *clusterClient) send(format string, args ...any) error {
	c.began = time.Now()
	patience := c.c.answerTime()
	if c.to.away.Load() {
		patience = awayTime
	}
	if err := c.SetDeadline(c.began.Add(patience)); err != nil {
		return err
	}
	_, err := fmt.Fprintf(c, format, args...)
	return err
}

// hangUp ends the connection. err says why, or is nil.
func (c *clusterClient) hangUp(err error) {
	if errors.Is(err, os.ErrDeadlineExceeded) && time.Since(c.began) >= c.c.answerTime() {
		c.c.h.wrong("%s has not answered within %v, nor ended the connection", c.to.name, c.c.answerTime())
	}
	var network net.Error
	if err != nil && !errors.Is(err, io.EOF) && !errors.As(err, &network) {
		c.c.h.refused(err)
	}
	c.to.conns.Delete(c.Conn.Conn)
	c.Close()
	c.Conn = nil
}

// produce enqueues one message after the other.
func (l *clusterLoad) produce(c *clusterClient, producer int) {
	defer func() {
		if c.Conn != nil {
			c.Close()
		}
	}()
	for seq := 1; !l.ending.Load(); {
		if l.stored.Load()-l.acked.Load() > maxBacklog {
			time.Sleep(time.Millisecond)
			continue
		}
		if !c.connect() {
			continue
		}
		m := l.c.h.sends(queueOf(producer%clusterQueues), producer, seq)
		seq++
		key := m.queue
		if producer%clusterQueues == 1 { // one queue has plain jobs, and the other a group for each producer
			key += fmt.Sprintf("/group=%d/key=%[1]d-%d", producer, m.seq)
		}
		err := c.send("set %s 0 0 %d\r\n%s\r\n", key, len(m.body), m.body)
		answer := ""
		if err == nil {
			answer, err = c.Line()
		}
		if err == nil && answer != "STORED" {
			err = errors.New(answer)
		}
		if err != nil {
			c.hangUp(err)
			continue
		}
		l.c.h.stored(m)
		l.stored.Add(1)
		time.Sleep(l.c.rest)
	}
}

// take takes messages from a queue and acks most of them.
func (l *clusterLoad) take(c *clusterClient, queue string) {
	defer func() {
		if c.Conn != nil {
			c.Close()
		}
	}()
	for !l.ended.Load() {
		if !c.connect() {
			continue
		}
		called := time.Now()
		err := c.send("gets %s/t=1000\r\n", queue)
		var body string
		var receipt uint64
		ok := false
		if err == nil {
			body, receipt, ok, err = c.Value()
		}
		if err != nil {
			l.c.h.lostGet(queue)
			c.hangUp(err)
			continue
		}
		if !ok {
			continue
		}
		d := l.c.h.delivered(queue, body, receipt, called)
		if d == nil {
			continue
		}
		if c.rng.IntN(50) == 0 {
			l.c.h.ended(d, released)
			c.hangUp(nil)
			continue
		}
		if err := l.ack(c, d, queue); err != nil {
			c.hangUp(err)
		}
	}
}

// ack acks a message by its receipt, and now and then once more.
func (l *clusterLoad) ack(c *clusterClient, d *handout, queue string) error {
	d.acking = time.Now()
	err := c.send("delete %s/id=%d\r\n", queue, d.receipt)
	answer := ""
	if err == nil {
		answer, err = c.Line()
	}
	switch {
	case err != nil:
		l.c.h.ended(d, lost)
		return err
	case answer != "DELETED":
		l.c.h.ended(d, lost)
		return errors.New(answer)
	}
	l.c.h.ended(d, done)
	l.acked.Add(1)
	if c.rng.IntN(20) > 0 {
		return nil
	}
	if err := c.send("delete %s/id=%d\r\n", queue, d.receipt); err != nil {
		return err
	}
	if answer, err = c.Line(); err == nil && answer == "DELETED" {
		l.c.h.wrong("receipt %d was accepted twice", d.receipt)
	}
	return err
}
