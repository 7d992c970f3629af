package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"qserver/bench/client"
)

// A rabbitCluster is what the nodes of one RabbitMQ deployment share, even if there is only one.
type rabbitCluster struct {
	nodes members
	epmd  *server // Erlang's port mapper; its directory is the nodes' home
}

// startRabbitMQ starts one node or a cluster. It returns the first node, which will lead all queues.
func (t target) startRabbitMQ(ctx context.Context, e *env) (*server, error) {
	portMapper := &server{name: "epmd for " + t.name}
	first := &server{target: t, helper: portMapper}
	if t.clustered {
		for range clusterSize - 1 {
			first.otherNodes = append(first.otherNodes, &server{target: t})
		}
	}

	cluster := rabbitCluster{nodes: first.nodes(), epmd: first.helper}
	if err := cluster.start(ctx, e); err != nil {
		return nil, errors.Join(err, first.stop())
	}
	return first, nil
}

// start starts Erlang's port mapper and all RabbitMQ nodes, and waits until they form a cluster. The caller must stop
// them, even after an error.
func (c rabbitCluster) start(ctx context.Context, e *env) error {
	if err := c.choosePorts(); err != nil {
		return err
	}
	if err := c.startPortMapper(ctx, e); err != nil {
		return err
	}

	if err := inParallel(c.nodes, func(node *server) error { return c.startNode(ctx, e, node) }); err != nil {
		return err
	}
	if err := c.awaitMembers(ctx); err != nil {
		return err
	}

	// Connect once, to get the server's version for the report.
	conn, err := client.DialRabbitMQ(ctx, c.nodes[0].addr)
	if err != nil {
		return err
	}
	about := programs["rabbitmq"].about
	e.notePeer(fmt.Sprintf("%s: %s, and a prefetch of %d", conn.Product(), about, c.nodes[0].prefetch()))
	return conn.Close()
}

// choosePorts assigns addresses to the port mapper and the nodes. It avoids ephemeral ports, which an outgoing
// connection could take during the seconds that a node needs to start.
func (c rabbitCluster) choosePorts() (err error) {
	addresses := []*string{&c.epmd.addr}
	for _, node := range c.nodes {
		addresses = append(addresses, &node.addr, &node.clusterAddr)
	}

	var taken []string
	for _, address := range addresses {
		if *address, err = nonEphemeralPort(taken); err != nil {
			return err
		}
		taken = append(taken, *address)
	}
	return nil
}

// startPortMapper starts a private epmd. Erlang would otherwise start a daemon that listens on all interfaces and outlives the run.
func (c rabbitCluster) startPortMapper(ctx context.Context, e *env) error {
	dir, err := filepath.Abs(e.dir) // RabbitMQ's scripts may change the working directory
	if err != nil {
		return err
	}
	if c.epmd.data, err = os.MkdirTemp(dir, "rabbitmq-"); err != nil {
		return err
	}

	// The nodes authenticate each other with a shared secret in their home directory.
	cookieFile := filepath.Join(c.epmd.data, ".erlang.cookie")
	if err := os.WriteFile(cookieFile, []byte(rand.Text()), 0o400); err != nil {
		return err
	}

	args := []string{"-address", "127.0.0.1", "-port", portOf(c.epmd.addr)}
	return c.epmd.exec(ctx, e, "epmd", args, c.epmd.accepts)
}

// startNode creates a node's data directory and configuration, starts it, and waits until it accepts connections.
func (c rabbitCluster) startNode(ctx context.Context, e *env, s *server) (err error) {
	if s.data, err = os.MkdirTemp(c.epmd.data, "data-"); err != nil {
		return err
	}

	var config strings.Builder
	fmt.Fprintf(&config, "listeners.tcp.1 = %s\ndistribution.listener.interface = 127.0.0.1\n", s.addr)
	for i, node := range c.nodes {
		fmt.Fprintf(&config, "cluster_formation.classic_config.nodes.%d = %s\n", i+1, rabbitName(node))
	}

	configFile := filepath.Join(s.data, "rabbitmq.conf")
	if err := os.WriteFile(configFile, []byte(config.String()), 0o600); err != nil {
		return err
	}

	args := c.envArgs(s, programs["rabbitmq"].path)
	return s.exec(ctx, e, "env", args, s.accepts)
}

// awaitMembers waits until all nodes have joined. A queue that is declared earlier would silently get fewer replicas.
func (c rabbitCluster) awaitMembers(ctx context.Context) error {
	if len(c.nodes) == 1 {
		return nil
	}

	args := c.envArgs(c.nodes[0], "rabbitmqctl", "await_online_nodes", fmt.Sprint(len(c.nodes)), "--timeout", "60")
	if out, err := exec.CommandContext(ctx, "env", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("rabbitmqctl await_online_nodes: %w: %s", err, out)
	}
	return nil
}

// envArgs returns the arguments with which env(1) runs a command for a node, isolated from the machine's own RabbitMQ settings.
func (c rabbitCluster) envArgs(node *server, command ...string) []string {
	return slices.Concat([]string{
		"-i",
		"PATH=" + os.Getenv("PATH"),
		"HOME=" + c.epmd.data,
		"LANG=C.UTF-8",
		"ERL_EPMD_PORT=" + portOf(c.epmd.addr),
		"ERL_AFLAGS=-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
		"ERL_CRASH_DUMP_SECONDS=0",
		"RABBITMQ_NODENAME=" + rabbitName(node),
		"RABBITMQ_DIST_PORT=" + portOf(node.clusterAddr),
		"RABBITMQ_CTL_DIST_PORT_MIN=0",
		"RABBITMQ_CTL_DIST_PORT_MAX=0",
		"RABBITMQ_CONFIG_FILE=" + filepath.Join(node.data, "rabbitmq.conf"),
		"RABBITMQ_CONFIG_FILES=" + filepath.Join(node.data, "conf.d"),
		"RABBITMQ_ADVANCED_CONFIG_FILE=" + filepath.Join(node.data, "advanced.config"),
		"RABBITMQ_CONF_ENV_FILE=" + filepath.Join(node.data, "rabbitmq-env.conf"),
		"RABBITMQ_ENABLED_PLUGINS_FILE=" + filepath.Join(node.data, "enabled_plugins"),
		"RABBITMQ_MNESIA_BASE=" + node.data,
		"RABBITMQ_LOG_BASE=" + node.data,
		"RABBITMQ_LOGS=-",
		// The cores are shared, so schedulers neither spin nor stay on one core.
		"RABBITMQ_SCHEDULER_BUSY_WAIT_THRESHOLD=none",
		"RABBITMQ_SCHEDULER_BIND_TYPE=u",
		// The start script then replaces itself with the runtime, so signals and CPU time refer to the server.
		"RUNNING_UNDER_SYSTEMD=true",
	}, command)
}

// rabbitName returns a node's Erlang name, such as "bench25672@localhost". The port makes it unique.
func rabbitName(node *server) string { return "bench" + portOf(node.clusterAddr) + "@localhost" }

// portOf returns the port of a "host:port" address, or "" if the address is malformed.
func portOf(address string) string {
	_, port, _ := net.SplitHostPort(address)
	return port
}
