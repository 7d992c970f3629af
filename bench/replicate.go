package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"time"
)

var replicate = scenario{
	name:    "replicate",
	title:   "how fast a slave on the same machine catches up with its master",
	servers: "qserver/enqueue",
	seconds: 5,
	rounds:  1,
	about: `A slave is stopped, -n messages are stored on its master, and the slave is started again. Once it has caught up, it is
promoted and must deliver all messages. The target is 500,000 records of 200 bytes a second.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		r := &replicateRun{}
		var n int
		parsedVar(fs, &r.size, "size", "200", "bytes of a body", parseBodySize)
		positiveVar(fs, &n, "n", 1_000_000, "messages that the slave misses")
		secret := fs.Bool("secret", false, "give the servers a shared secret, with which they encrypt the replication")

		return func(ctx context.Context, e *env) error {
			r.n = int64(n)
			if *secret {
				path, err := e.writeSecret()
				if err != nil {
					return err
				}
				r.sharedFlags = []string{"-repl-secret-file", path}
			}

			measure := func(master *server) error { return r.run(ctx, e, master) }
			return e.withEachServer(ctx, isSingleQserver, measure, append([]string{"-sid", "1"}, r.sharedFlags...)...)
		}
	},
}

type replicateRun struct {
	size        int
	n           int64
	sharedFlags []string // of the master and its slave
}

// replication is part of the response to GET /api/v1/replication.
type replication struct {
	LSN    int64
	Master struct{ State string }
}

// replication fetches the server's replication status from its HTTP API.
func (s *server) replication(ctx context.Context) (status replication, err error) {
	status, _, err = getJSON[replication](ctx, s, "/api/v1/replication")
	return status, err
}

// awaitReplication polls the slave's replication status until ready accepts it, for up to a minute.
func (s *server) awaitReplication(ctx context.Context, what string, ready func(status replication) bool) error {
	return eventually(ctx, "the slave "+what, func() bool {
		status, err := s.replication(ctx)
		return err == nil && ready(status)
	})
}

// awaitCatchUp waits until a slave or follower has all records that master had at the time of the call.
func (s *server) awaitCatchUp(ctx context.Context, master *server) error {
	masterStatus, err := master.replication(ctx)
	if err != nil {
		return err
	}

	return s.awaitReplication(ctx, "catches up", func(status replication) bool { return status.LSN >= masterStatus.LSN })
}

// run measures how fast a slave catches up with master. It then promotes the slave, which must deliver all messages.
func (r *replicateRun) run(ctx context.Context, e *env, master *server) (err error) {
	backlog, err := master.openLoad(ctx, 1, loadOptions{queue: "backlog", msg: newMessage(r.size)})
	if err != nil {
		return err
	}
	defer backlog.close()

	host, port, _ := net.SplitHostPort(master.admin)
	slaveTarget := master.target
	slaveTarget.flags = slaveTarget.flags[:2] // Keep only -sync and its value.
	slave, err := slaveTarget.start(ctx, e, append([]string{"-sid", "2", "-mhost", host, "-mport", port}, r.sharedFlags...)...)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, slave.stop()) }()

	isFollowing := func(status replication) bool { return status.Master.State == "following" }
	if err := slave.awaitReplication(ctx, "follows", isFollowing); err != nil {
		return err
	}

	results := e.table(fmt.Sprintf("master and slave, %v, bodies of %d bytes", master, r.size), "what", "figure", "aim")
	if err := r.measureCatchUp(ctx, e, results, slave, backlog); err != nil {
		return err
	}

	if err := master.proc.stop(); err != nil {
		return err
	}
	if err := slave.promoteAndDrain(ctx, backlog); err != nil {
		return fmt.Errorf("the promoted slave: %w", err)
	}
	return nil
}

// promoteAndDrain promotes a slave, and checks that it delivers the whole backlog.
func (s *server) promoteAndDrain(ctx context.Context, backlog *load) error {
	if err := s.command(ctx, "promote", "-force"); err != nil {
		return err
	}

	backlog.server = s
	if err := backlog.reconnect(ctx); err != nil {
		return err
	}
	return backlog.drainAndCheck(ctx)
}

// measureCatchUp stops the slave while the master's backlog is filled, and adds the rate at which it catches up to t.
func (r *replicateRun) measureCatchUp(ctx context.Context, e *env, t *table, slave *server, backlog *load) error {
	stopErr := slave.proc.stop()
	fillErr := backlog.sessions[0].fill(r.n)
	launchErr := slave.launch(ctx, e)
	if err := errors.Join(stopErr, fillErr, launchErr); err != nil {
		return err
	}

	began := time.Now()
	if err := slave.awaitCatchUp(ctx, backlog.server); err != nil {
		return err
	}

	const targetRate = rate(500_000)
	measuredRate := rateSince(began, r.n)
	label := fmt.Sprintf("catch-up in records per second, for %v of them", count(r.n))
	t.row(label, measuredRate, targetRate)
	return nil
}
