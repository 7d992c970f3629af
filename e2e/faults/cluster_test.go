//go:build e2e

package faults

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"qserver/e2e/support/harness"
	"qserver/replication/cluster"
	"qserver/storage/datadir"
)

// A trio is a cluster of three nodes, of which the first has the fault. Its data contains its addresses, so each trial
// forms its own.
type trio struct {
	tr    *trial
	nodes []*server
	peers []string
}

// startTrio forms a cluster with some jobs. The first ack finishes a batch.
func startTrio(tr *trial, exposed bool, flags ...string) trio {
	tr.watch("node1")
	shared := harness.Cluster{
		Peers:      []string{tr.address(), tr.address(), tr.address()},
		SecretFile: tr.path("secret"),
	}
	tr.must(os.WriteFile(shared.SecretFile, []byte("not a secret, only a test"), 0o600))

	c := trio{tr: tr, peers: shared.Peers}
	for i, peer := range c.peers {
		node := tr.newServer(fmt.Sprint("node", i+1), shared.Flags(peer, "-cluster-timeout", "1s")...)
		node.Args = append(node.Args, flags...)
		node.launch(exposed && i == 0)
		c.nodes = append(c.nodes, node)
	}

	leader := c.awaitHealthy()
	tr.await(leader.host+" stores a batch", func() error { return leader.enqueueBatch(1, smallJob) })
	c.enqueue(leader, 9, smallJob)
	return c
}

// enqueue stores jobs, even if a loaded machine causes an election meanwhile.
func (c trio) enqueue(node *server, count, size int) {
	c.tr.t.Helper()
	c.tr.await(node.host+" stores jobs", func() error { return node.enqueue(count, size) })
}

// awaitHealthy waits until a leader reports three working voters and the newest data format, and returns it.
func (c trio) awaitHealthy() (leader *server) {
	c.tr.t.Helper()

	c.tr.await("a healthy cluster", func() error {
		for _, node := range c.nodes {
			var status cluster.Status
			if err := node.GetJSON(cluster.StatusPath, &status); err != nil {
				return err
			}
			if status.Role != "leader" {
				continue
			}

			isUnwell := func(m cluster.MemberStatus) bool {
				return !m.Voter || !m.Reachable || m.Error != "" || m.LSN == 0
			}
			isComplete := len(status.Members) == len(c.nodes)
			if !isComplete || slices.ContainsFunc(status.Members, isUnwell) {
				return fmt.Errorf("%s reports %+v", node.host, status)
			}
			leader = node
			return nil
		}
		return errors.New("no node leads")
	})
	return leader
}

// lead makes a node the leader.
func (c trio) lead(node *server) {
	c.tr.t.Helper()
	peer := c.peers[slices.Index(c.nodes, node)]
	c.tr.await(node.host+" leads", func() error {
		leader := c.awaitHealthy()
		if leader == node {
			return nil
		}

		outcome := c.tr.run("cluster", "lead", peer, "-admin", leader.HTTP)
		return fmt.Errorf("%s led, and the transfer printed %q", leader.host, outcome.output)
	})
}

// verify is the check of a cluster. The node that had the fault must lead it with every job, also after a restart, and
// so must the nodes that have copied its data. No node may have taken its data for corrupt or diverged (rule 1).
func (c trio) verify(copies ...*server) {
	c.tr.t.Helper()

	first := c.nodes[0]
	c.lead(first)
	first.verifyRunning()
	first.verifyStopped()

	unchecked := copies
	if first.exposed { // this run may have had in memory what its files lack
		unchecked = append(unchecked, first)
	}
	if len(unchecked) > 0 {
		first.launch(false)
	}
	for _, node := range unchecked {
		c.lead(node)
		node.verifyJobs()
	}

	for _, prefix := range []string{datadir.AsidePrefix, datadir.DivergedPrefix} {
		found, err := filepath.Glob(c.tr.path("*", "data", prefix+"*"))
		c.tr.must(err)
		if len(found) > 0 {
			c.tr.t.Errorf("intact data was set aside: %v", found)
		}
	}
}

// injectStart makes a node's start the operation, until it has the records that the second node has now. It does not
// ask for the cluster's status, because each such request lists the data directories and so would add points.
func (c trio) injectStart(node *server, exposed bool) {
	c.tr.t.Helper()

	var want replicationStatus
	c.tr.await("node2 reports its position", func() (err error) {
		want, err = c.nodes[1].replication()
		return err
	})

	c.tr.inject(func() {
		node.launch(exposed)
		c.tr.await(node.host+" catches up", func() error {
			got, err := node.replication()
			if err == nil && (got.LSN == 0 || got.LSN < want.LSN) {
				return fmt.Errorf("it is at LSN %d, want %d", got.LSN, want.LSN)
			}
			return err
		})
	})
}

// restartNode starts a crashed node, which has missed some jobs.
func restartNode(tr *trial) {
	c := startTrio(tr, false)
	node := c.nodes[0]
	node.crash()
	c.enqueue(c.nodes[1], 2, smallJob)

	c.injectStart(node, true)
	c.verify()
}

// replaceNode starts a node without its data, so that it joins again and receives a snapshot.
func replaceNode(tr *trial) {
	c := startTrio(tr, false)
	node := c.nodes[0]
	node.crash()
	tr.must(os.RemoveAll(node.Dir))
	c.enqueue(c.nodes[1], 2, smallJob)

	c.injectStart(node, true)
	c.verify()
}

// sendSnapshot has the fault in the leader, while another node starts without its data.
func sendSnapshot(tr *trial) {
	c := startTrio(tr, true)
	c.lead(c.nodes[0])
	node := c.nodes[2]
	node.crash()
	tr.must(os.RemoveAll(node.Dir))

	c.injectStart(node, false)
	c.nodes[0].awaitNoSnapshots()
	c.verify(node)
}

// loadLeader sends the leader enough jobs for a new segment and a checkpoint. An election can fail any of the steps,
// and the check finds out what they did.
func loadLeader(tr *trial) {
	c := startTrio(tr, true, "-sync", "always") // otherwise a failover may undo confirmed acks
	c.lead(c.nodes[0])
	leader := c.nodes[0]

	tr.inject(func() {
		for range 2 {
			leader.enqueueBatch(4, mediumJob)
			leader.work(1)
		}
		leader.checkpoint()
	})
	c.verify()
}
