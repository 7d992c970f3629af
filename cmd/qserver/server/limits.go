package server

import (
	"log/slog"
	"syscall"

	"qserver/cmd/qserver/config"
	"qserver/replication/cluster"
)

// ownDescriptors is how many file descriptors are reserved for the log, the tree, slaves, and connections that are
// being refused.
const ownDescriptors = 128

// connectionLimits returns the connection limits of the memcached port and the HTTP port. It lowers them to fit the
// process's limit on open files, so that clients cannot use up the file descriptor that the next segment of the
// update log needs. Go's runtime has already raised the soft limit to the hard one.
func connectionLimits(cfg *config.Config, log *slog.Logger) (memcached, http int) {
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		return cfg.MaxConns, maxAdminConns
	}

	const maxLimit = 1 << 30 // "unlimited" would overflow an int
	limit := int(min(files.Cur, maxLimit))
	if len(cfg.Cluster) > 0 {
		limit -= min(cluster.MaxGreeting, limit/2) // for connections to the cluster port that have yet to authenticate
		limit /= 2                                 // each client may have a connection to the leader, too
	}

	memcached, http = shareDescriptors(limit, cfg.MaxConns)
	if memcached < cfg.MaxConns {
		log.Warn("fewer connections than -max-conns: file descriptors are limited",
			"limit", files.Cur, "connections", memcached, "max_conns", cfg.MaxConns,
			"to_raise_it", "ulimit -n, or LimitNOFILE in a service unit")
	}
	return memcached, http
}

const maxAdminConns = 1000

// shareDescriptors divides a limit of file descriptors between the two ports. Of those that the server does not need
// itself, the HTTP port gets an eighth, up to maxAdminConns, and the memcached port the rest, up to wanted.
func shareDescriptors(limit, wanted int) (memcached, http int) {
	free := limit - min(ownDescriptors, limit/2)

	httpShare := max(free/8, 1)
	http = min(maxAdminConns, httpShare)

	remaining := max(free-http, 1)
	memcached = min(wanted, remaining)
	return memcached, http
}
