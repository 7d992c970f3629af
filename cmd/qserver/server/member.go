package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"syscall"
	"time"

	"qserver/admin/routes"
	"qserver/cmd/qserver/cli"
	"qserver/internal/shell"
	"qserver/protocol/memcache"
	"qserver/replication/cluster"
	"qserver/storage"
)

// clusterOptions translates the server's configuration into the options of its cluster node.
func (s *Server) clusterOptions() cluster.Options {
	const maxRaftLogBytes = 1 << 30 // retained for followers that are behind

	cfg := s.config
	return cluster.Options{
		Dir:     s.dataDir,
		Address: cfg.ClusterListen,
		Peers:   cfg.Cluster,
		Secret:  s.clusterSecret,
		Timeout: cfg.ExplicitClusterTimeout(),
		Wait:    cfg.ClusterWait,
		KeepLog: min(cfg.LogKeep, maxRaftLogBytes),
		Version: version,
		FS:      s.options.FS,
		Log:     s.log,

		Restore:         s.expectedRestore(),
		TakesOrEnqueues: takesOrEnqueues,
	}
}

// takesOrEnqueues reports whether an API request takes or enqueues jobs.
func takesOrEnqueues(r *http.Request) bool {
	path := routes.Find(r.Method, r.URL).Path
	return strings.HasSuffix(path, "/take") || strings.HasSuffix(path, "/messages")
}

// openCluster opens this server's cluster node, and serves the cluster port in the background. The store is attached
// later. If the node's files are corrupt and the cluster works without them, it moves them aside, opens an empty node
// and returns errReopen. Without -cluster, it only checks that the data directory does not belong to a cluster.
func (s *Server) openCluster(ctx context.Context) error {
	if len(s.config.Cluster) == 0 {
		isMember, err := cluster.CheckMember(s.dataDir)
		if err != nil {
			return s.openError(err)
		}
		if isMember {
			err := fmt.Errorf("%s belongs to a cluster: start it with -cluster,"+
				" or convert it for standalone use with: qserver cluster recover %s", s.dataDir, shell.Quote(s.dataDir))
			return cli.WithCode(cli.ExitConfig, err)
		}
		return nil
	}

	node, err := cluster.Open(s.clusterOptions())
	// Corrupt data is replaced, but a missing log is not: it may only have been moved or unmounted.
	if errors.Is(err, storage.ErrCorrupt) && !errors.Is(err, cluster.ErrLogMissing) {
		return s.rejoinEmpty(ctx, err)
	}
	if err != nil {
		return clusterError(err)
	}

	listener, err := s.listenCluster()
	if err != nil {
		return errors.Join(err, node.Close())
	}

	s.log.Info("cluster port open", "address", listener.Addr().String())
	s.cluster = node
	go func() { _ = node.Serve(listener) }()
	return nil
}

// listenCluster opens the port for the other nodes. If -cluster-listen has a host name, or an address that is not
// local, it listens on all interfaces. A container may be known to its peers by an address that it does not have,
// and a machine's name may resolve to loopback on that machine. Anyone who connects still needs the secret.
func (s *Server) listenCluster() (net.Listener, error) {
	address := s.config.ClusterListen
	_, port, _ := net.SplitHostPort(address)
	allInterfaces, err := resolve("cluster-listen", ":"+port)
	if err != nil {
		return nil, err
	}
	allInterfaces.text = address // errors name the address as it was configured

	if hostName(address) != "" { // it need not resolve yet: the other nodes look it up each time they connect
		return s.ports.listen(allInterfaces)
	}

	configured, err := resolve("cluster-listen", address)
	if err != nil {
		return nil, err
	}

	listener, err := s.ports.listen(configured)
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		s.log.Warn("the -cluster-listen address is not local to this machine:"+
			" the cluster port listens on all interfaces", "address", configured.text)
		return s.ports.listen(allInterfaces)
	}
	return listener, err
}

// joinCluster attaches this instance's store and handlers to the cluster node, if there is one.
func (s *instance) joinCluster() error {
	if s.cluster == nil {
		return nil
	}

	// Report an incomplete store as corrupt, so that the server tries to replace it with the other nodes' data.
	if s.store.NeedsSnapshot() {
		return fmt.Errorf("%w: a repair dropped some records", storage.ErrCorrupt)
	}

	if !cluster.IsMember(s.dataDir) { // a new volume has no record by which to recognize outdated users
		s.adoptNewerUsers(context.Background(), s.cluster)
	}

	err := s.cluster.Attach(cluster.Server{
		Store: s.store,
		ServeClient: func(conn net.Conn, client cluster.Client) {
			s.memcached.ServeClient(conn, memcache.Client(client))
		},
		API:           s.web.Trusted(),
		FinishLeading: s.memcached.FinishLeading,
		DrainFollower: s.memcached.DrainFollower,
		FollowerLost:  s.memcached.FollowerLost,
		Accepts:       s.memcached.Accepts,
		ScanJobLog:    s.scanJobLogForPeer,
		Logins:        s.loginsForPeer,
		ReloadFailure: s.publicReloadFailure,

		PendingSettings: s.pendingSettings,
		Shared:          s.currentShared,
		UsersNewerThan:  s.usersNewerThan,
		RoleChanged: func(leads bool) {
			if leads {
				s.markElection() // on the dashboard's charts
			} else {
				go s.memcached.LeadEnded() // ends the connections that this node served as the leader
			}
		},
	})
	return clusterError(err)
}

// closeCluster closes the cluster node, if there is one. It waits at most clusterCloseTimeout, because the disk may
// hang.
func (s *Server) closeCluster() error {
	if s.cluster == nil {
		return nil
	}

	closed := make(chan error, 1)
	go func() { closed <- s.cluster.Close() }()

	select {
	case err := <-closed:
		return err
	case <-time.After(clusterCloseTimeout):
		return errors.New("the cluster's files could not be closed in time")
	}
}

const clusterCloseTimeout = 3 * time.Second

// relay adapts a cluster node to the memcache.Cluster interface.
type relay struct{ *cluster.Node }

// Connect implements memcache.Cluster.
func (r relay) Connect(ctx context.Context, client memcache.Client) (leader net.Conn, waited bool, err error) {
	return r.Node.Connect(ctx, cluster.Client(client))
}

// clusterEvents returns the channel on which the node reports that the server must stop or reopen its store.
// Outside a cluster it is nil, so a receive blocks forever.
func (s *instance) clusterEvents() <-chan error {
	if s.cluster == nil {
		return nil
	}
	return s.cluster.Events()
}

// clusterError translates an error of the cluster node to errReopen, or adds the exit status that it calls for.
func clusterError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, cluster.ErrReopen):
		return errReopen
	case errors.Is(err, cluster.ErrRemoved):
		err = fmt.Errorf("%w; its messages remain in its data directory;"+
			" to rejoin, move that away and start it with an empty one", err)
		return cli.WithCode(cli.ExitNotDone, err)
	case errors.Is(err, cluster.ErrCopy):
		return cli.WithCode(cli.ExitNotDone, err)
	case errors.Is(err, cluster.ErrDisk):
		return cli.WithCode(cli.ExitIO, err)
	}
	return err
}

// needsFreshData reports whether err means that this cluster member's data is corrupt or has diverged, in which case
// the other nodes may be able to replace it.
func (s *Server) needsFreshData(err error) bool {
	if s.cluster == nil {
		return false
	}

	dataUnusable := errors.Is(err, storage.ErrCorrupt) || errors.Is(err, cluster.ErrDiverged)
	return dataUnusable && cluster.IsMember(s.dataDir)
}

// rejoinEmpty moves this node's unusable data aside, provided that the cluster works without it. The node then joins as
// a new member with an empty directory, and receives a snapshot. dataErr says why the data is unusable.
//
// The store must already be closed. On success, the result is errReopen, which tells the caller to open it again.
func (s *Server) rejoinEmpty(ctx context.Context, dataErr error) error {
	if err := s.closeCluster(); err != nil {
		return errors.Join(dataErr, err)
	}
	s.cluster = nil

	// The wait is bounded. Canceling it would turn a requested shutdown into a false report that the cluster has no
	// leader.
	if err := cluster.AwaitOthers(context.WithoutCancel(ctx), s.clusterOptions()); err != nil {
		return cannotRejoinError(dataErr, err)
	}

	oldDataDir, err := cluster.SetAsideFor(s.dataDir, dataErr)
	if cli.ExitCode(err) == cli.ExitIO { // a restart tries again, which the status for corrupt data would prevent
		return cli.WithCode(cli.ExitIO, errors.Join(dataErr, err))
	}
	if err != nil {
		return errors.Join(dataErr, err)
	}

	s.dataSetAside.Store(true) // the statistics report this as corruption
	s.log.Error("this server's data is unusable: fetching a snapshot from the other servers; the old data is kept",
		"error", dataErr, "kept_in", oldDataDir)

	if err := s.openCluster(ctx); err != nil {
		return err
	}
	return errReopen
}

// cannotRejoinError returns the error with which a node exits if its data is unusable (dataErr), and it has found no
// leader (noLeaderErr) whose snapshot could replace that data.
func cannotRejoinError(dataErr, noLeaderErr error) error {
	if errors.Is(dataErr, storage.ErrCorrupt) {
		return fmt.Errorf("start the other nodes first, then this one again,"+
			" so that it gets a snapshot from them (%w): %w", noLeaderErr, dataErr)
	}

	// The records have diverged. The others may have a leader at an address that this node does not list, or may elect
	// one later. A restart then rejoins, so the exit status must be one after which a service manager restarts the
	// node.
	err := fmt.Errorf("%w. No node in its -cluster list leads, so it has not rejoined. Keep its data directory, "+
		`which may have the only copy of some jobs, and see "Diverged records" in docs/cluster.md`, dataErr)
	return cli.WithCode(cli.ExitUnavailable, err)
}
