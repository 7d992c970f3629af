package cluster_test

import (
	"errors"
	"time"

	"qserver/storage"
)

// holdLease starts a long job on the leader. finish acks it with its receipt, on whichever node leads then.
func (g *group) holdLease() (finish func()) {
	g.t.Helper()
	name := []byte("leased")
	var d storage.Delivery
	g.onLeader("take a lease", func(_ *storage.Store, c *storage.Session) (err error) {
		if _, err = c.Enqueue(name, storage.PutRequest{Body: []byte("job")}); err == nil {
			d, _, err = c.Reserve(name, storage.ReserveOptions{Lease: time.Hour})
		}
		return err
	})
	time.Sleep(storage.LeaseWindow)
	return func() {
		g.t.Helper()
		tried := false // an ack with an unknown outcome may have succeeded
		g.onLeader("ack the lease", func(_ *storage.Store, c *storage.Session) error {
			err := c.Ack(name, storage.Pick{Receipt: d.Receipt})
			if tried && errors.Is(err, storage.ErrNotFound) {
				return nil
			}
			tried = tried || err == nil
			return err
		})
	}
}

// onLeader repeats do until it succeeds and commits.
func (g *group) onLeader(what string, do func(*storage.Store, *storage.Session) error) {
	g.t.Helper()
	var err error
	for begin := time.Now(); time.Since(begin) < time.Minute; time.Sleep(50 * time.Millisecond) {
		if _, s := g.leader().now(); s != nil {
			c := s.NewSession()
			err = errors.Join(do(s, c), c.Commit())
			if c.Close(); err == nil {
				return
			}
		}
	}
	g.t.Fatalf("%s: %v", what, err)
}
