package server

import (
	"context"
	"sync"
	"time"
)

// drain gives workers time to finish before a shutdown, and then closes the memcached port. A message that is reserved
// without a lease would be redelivered once its connection closes. So drain serves acks and sets until clients hold no
// such message, timeout has elapsed, or the update log fails. A cluster node keeps its role until then, and a leader
// transfers its leadership afterward.
func (s *instance) drain(timeout time.Duration) {
	ctx, cancel := s.drainContext(timeout)
	defer cancel()

	var drained bool
	if s.cluster == nil {
		drained = s.drainStandalone(ctx, timeout) // also closes the port
	} else {
		drained = s.drainNode(ctx, timeout)

		s.cluster.Detach() // gives up any leadership
		s.store.EndWaits() // ends the blocking gets

		// Close the port. Cancel ctx first, or Shutdown would wait for acks again.
		cancel()
		_ = s.memcached.Shutdown(ctx)
	}

	if !drained {
		s.log.Warn("drain ended with messages held; they will be redelivered")
	}
}

// drainContext returns a context that ends after timeout, or when the store fails. Its cancel function also waits for
// the goroutine that watches the store.
func (s *instance) drainContext(timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)

	var watcher sync.WaitGroup
	watcher.Go(func() {
		select {
		case <-s.store.Failed():
			cancel()
		case <-ctx.Done():
		}
	})

	return ctx, func() {
		cancel()
		watcher.Wait()
	}
}

// drainStandalone shuts down the memcached port of a server outside a cluster. It reports whether the workers finished
// before ctx ended.
func (s *instance) drainStandalone(ctx context.Context, timeout time.Duration) bool {
	s.store.EndWaits() // from here on, a get responds with END
	held := s.store.Held()
	s.log.Info("draining", "held", held, "limit", timeout)

	err := s.memcached.Shutdown(ctx)
	return err == nil || held == 0
}

// drainNode waits for the workers of a cluster node, and reports whether they finished in time.
func (s *instance) drainNode(ctx context.Context, timeout time.Duration) bool {
	if timeout > 0 { // a node that only reopens its store does not drain
		s.cluster.AnnounceStop()
	}
	s.log.Info("draining", "held", s.store.Held(), "limit", timeout)

	drained := s.drainFollower(ctx, timeout)
	if s.cluster.Leads() { // it may have been elected meanwhile
		return s.memcached.DrainLeader(ctx)
	}
	return drained
}

// drainFollower prepares a cluster follower for shutdown. It stops accepting clients, and waits for the connected ones
// to finish their jobs. A follower only forwards its clients to the leader, which tracks their jobs, so it asks the
// leader to do the waiting.
//
// It returns false if jobs are still unfinished after timeout. If the request fails, it logs that and returns true.
func (s *instance) drainFollower(ctx context.Context, timeout time.Duration) bool {
	s.memcached.StopAccepting()

	hasForwardedClients := s.memcached.Forwards()
	if !hasForwardedClients {
		return true
	}

	// Ignore the end of ctx, because the leader enforces the timeout. A leader that hangs cannot block this forever:
	// the next election disconnects the forwarded clients, which cancels the request.
	requestCtx, cancel := s.untilNoForwardedClients(context.WithoutCancel(ctx))
	defer cancel()

	drained, err := s.cluster.Drain(requestCtx, timeout)
	if err != nil {
		s.log.Warn("the leader did not drain this node's clients", "error", err)
		return true
	}
	return drained
}

// untilNoForwardedClients returns a context that ends once this node forwards no client. Its cancel function also waits
// for the goroutine that watches for that.
func (s *instance) untilNoForwardedClients(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(parent)

	var watcher sync.WaitGroup
	watcher.Go(func() {
		defer cancel()
		s.awaitNoForwardedClients(ctx)
	})

	return ctx, func() {
		cancel()
		watcher.Wait()
	}
}

// awaitNoForwardedClients returns once this node forwards no connection to the leader, or ctx ends.
func (s *instance) awaitNoForwardedClients(ctx context.Context) {
	const pollInterval = 700 * time.Millisecond

	for ctx.Err() == nil && s.memcached.Forwards() {
		select {
		case <-ctx.Done():
		case <-time.After(pollInterval):
		}
	}
}
