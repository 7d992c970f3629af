package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// producerPause is the time between two messages of a producer.
const producerPause = 2 * time.Millisecond

// A producer is a client that keeps enqueuing at one server, pausing for producerPause between messages. After any
// error it reconnects, as real clients do.
type producer struct {
	*session
	destination *server

	mu          sync.Mutex // guards answers and latestErr while enqueueLoop runs
	answers     []answer
	unconfirmed []int64 // messages that may or may not be stored; read only after enqueueLoop has returned
	latestErr   error   // the error of the latest attempt, or nil
}

// answer records when an enqueue was sent and when it was acknowledged.
type answer struct{ sent, acknowledgedAt time.Time }

// producerPool is a load whose sessions each act as a producer on a shared queue.
type producerPool struct {
	*load
	all []*producer
}

// openProducers opens a load with producerCount producers. They enqueue only within enqueueDuring.
func (s *server) openProducers(ctx context.Context, producerCount int, options loadOptions) (*producerPool, error) {
	workload, err := s.openLoad(ctx, producerCount, options)
	if err != nil {
		return nil, err
	}

	pool := &producerPool{load: workload}
	for _, session := range workload.sessions {
		pool.all = append(pool.all, &producer{session: session})
	}
	return pool, nil
}

// enqueueDuring makes producer i enqueue at servers[i] while do runs. It calls do only after every producer has had an
// enqueue acknowledged.
func (c *producerPool) enqueueDuring(ctx context.Context, servers members, do func() error) error {
	// Canceling loopCtx ends the loops. Their connections use ctx, so that requests in flight can still finish.
	loopCtx, stop := context.WithCancel(ctx)
	var loops sync.WaitGroup
	for i, sender := range c.all {
		sender.destination = servers[i]
		sender.answers = nil
		loops.Go(func() { sender.enqueueLoop(ctx, loopCtx) })
	}

	_, err := c.awaitAnswers(ctx, time.Now())
	if err == nil {
		err = do()
	}

	stop()
	loops.Wait()
	return err
}

// enqueueLoop keeps enqueuing messages, records the result of each attempt, and reconnects after an error. It stops
// when loopCtx is canceled. Its connections use ctx, so a request in flight can still finish.
func (c *producer) enqueueLoop(ctx, loopCtx context.Context) {
	connected := false
	for {
		if err := sleep(loopCtx, producerPause); err != nil {
			return
		}

		if !connected {
			c.Close()
			conn, err := c.destination.dial(ctx)
			if err != nil {
				c.recordAttempt(answer{}, err)
				continue
			}
			c.Conn = conn
			connected = true
		}

		sentAt := time.Now()
		_, err := enqueueOne(c.session)
		if err != nil {
			// The server may or may not have stored the message, so the final check must accept both.
			messageID := c.id(c.lastSequence())
			c.unconfirmed = append(c.unconfirmed, messageID)
			connected = false
		}
		c.recordAttempt(answer{sent: sentAt, acknowledgedAt: time.Now()}, err)
	}
}

// recordAttempt records an acknowledged enqueue, or the error of a failed attempt. It takes c.mu.
func (c *producer) recordAttempt(reply answer, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.latestErr = err
	if err == nil {
		c.answers = append(c.answers, reply)
	}
}

// awaitAnswers returns each producer's first acknowledged enqueue that was sent at or after since. It waits up to a
// minute for each.
func (c *producerPool) awaitAnswers(ctx context.Context, since time.Time) (firstAnswers []answer, err error) {
	for _, sender := range c.all {
		var reply answer
		err := eventually(ctx, "every client gets an answer", func() (ok bool) {
			reply, ok = sender.firstAnswerSince(since)
			return ok
		})
		if err != nil {
			return nil, errors.Join(err, sender.lastError())
		}

		firstAnswers = append(firstAnswers, reply)
	}
	return firstAnswers, nil
}

// lastError returns the error of the latest attempt, or nil.
func (c *producer) lastError() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.latestErr
}

// firstAnswerSince returns the first acknowledged enqueue that was sent at or after since, or false if there is none yet.
func (c *producer) firstAnswerSince(since time.Time) (answer, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, reply := range c.answers {
		if !reply.sent.Before(since) {
			return reply, true
		}
	}
	return answer{}, false
}

// longestGap returns the longest interval between consecutive acknowledgments that ended at or after since.
func (c *producer) longestGap(since time.Time) (longest time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for i := 1; i < len(c.answers); i++ {
		previous := c.answers[i-1].acknowledgedAt
		current := c.answers[i].acknowledgedAt
		if !current.Before(since) {
			longest = max(longest, current.Sub(previous))
		}
	}
	return longest
}

// drainAndVerify drains the given server. Every acknowledged message must arrive exactly once, and any other at most once.
// The producers must have stopped.
func (c *producerPool) drainAndVerify(ctx context.Context, from *server) error {
	c.load.server = from
	reconnectErr := c.reconnect(ctx)
	drainErr := c.eachSession((*session).drain)
	if err := errors.Join(reconnectErr, drainErr); err != nil {
		return err
	}

	// An enqueue that was never acknowledged may be lost. Mark it as seen, so that it does not count as missing.
	for _, sender := range c.all {
		for _, id := range sender.unconfirmed {
			if !c.seen.has(id) {
				c.seen.mark(id)
			}
		}
	}

	// The queue is already empty, so this only checks that every message was seen and that the server counts none.
	if err := c.drainAndCheck(ctx); err != nil {
		return fmt.Errorf("some acknowledged messages are missing: %w", err)
	}
	return nil
}
