//go:build e2e

package workers

import (
	"bytes"
	"regexp"
	"sync/atomic"
	"time"
)

// nodeRole is how a node of a fakeCluster answers a probe, which is the command stats without arguments.
type nodeRole int32

const (
	follows    nodeRole = iota
	leads               // it says that it is the leader
	standalone          // it has no cluster
	silent              // it never answers a probe
	leadsOnce           // it says that it is the leader, and then refuses
	refuses             // it closes every connection at its next request
)

// fakeCluster is what one program sees of a cluster. Its nodes are proxies for the trial's server.
type fakeCluster struct {
	program string // "worker" or "producer"
	nodes   []*fakeNode
	outside *faultProxy  // what the nodes report as cluster_leader; it is in no URL
	term    atomic.Int64 // a connection of an earlier term is closed at its next request
	pace    *time.Ticker // each get waits for a tick, unless it is a part of a burst
	burst   atomic.Int64 // how many more gets are

	commands, acks, probes, refusals atomic.Int64

	// These count the unanswered probes during which the program's commands went on, and those during which they stopped.
	flowed, stopped atomic.Int64
}

type fakeNode struct {
	*faultProxy
	role     atomic.Int32
	commands atomic.Int64
}

// jobInterval paces the workers, so that they mostly sleep.
const jobInterval = time.Second / 25

var (
	probeLine   = regexp.MustCompile(`(?m)^stats ?\r$`)
	commandLine = regexp.MustCompile(`(?m)^m[sgd] jobs\b`)
)

func (c *trial) newFakeCluster(program string, roles ...nodeRole) *fakeCluster {
	f := &fakeCluster{program: program, outside: c.proxy(nil), pace: time.NewTicker(jobInterval)}
	for range roles {
		node := new(fakeNode)
		node.faultProxy = c.editingProxy(func() proxyEditor { return f.newEditor(node) })
		f.nodes = append(f.nodes, node)
	}
	f.elect(roles...)
	return f
}

// elect gives the nodes new roles, and ends all connections. Each ends at its next request, which the server never sees.
// No delivery is lost that way, so a job that uses an attempt in vain is the client's fault.
func (f *fakeCluster) elect(roles ...nodeRole) {
	for i, role := range roles {
		f.nodes[i].role.Store(int32(role))
	}
	f.term.Add(1)
	f.startBurst()
}

// startBurst lets the worker make the calls that start a search quickly. The delays that follow need no more jobs.
func (f *fakeCluster) startBurst() { f.burst.Store(callsBeforeSearch + 10) }

func (f *fakeCluster) addresses() (addresses []string) {
	for _, node := range f.nodes {
		addresses = append(addresses, node.address)
	}
	return addresses
}

// connections counts those that the nodes have accepted.
func (f *fakeCluster) connections() (n int64) {
	for _, node := range f.nodes {
		n += node.accepted.Load()
	}
	return n
}

func (f *fakeCluster) newEditor(node *fakeNode) proxyEditor {
	term := f.term.Load()
	var inRequest atomic.Bool // the next chunk may be the rest of a command
	return func(response bool, chunk []byte) []byte {
		if response {
			inRequest.Store(false)
			return f.addRole(node, chunk)
		}

		role := nodeRole(node.role.Load())
		startsRequest := !inRequest.Swap(true)
		if startsRequest && role == refuses {
			f.refusals.Add(1)
			return []byte("quit\r\n")
		}
		if startsRequest && term != f.term.Load() {
			return []byte("quit\r\n")
		}

		if probeLine.Match(chunk) {
			f.probes.Add(1)
			if role == silent {
				f.watchFlow()
				return nil
			}
		}
		f.countAndPace(node, chunk)
		return chunk
	}
}

// addRole adds a node's role to the response to a probe, and leaves other responses unchanged.
func (f *fakeCluster) addRole(node *fakeNode, chunk []byte) []byte {
	const anchor = "STAT pid "
	role := nodeRole(node.role.Load())
	if role == standalone || !bytes.Contains(chunk, []byte(anchor)) {
		return chunk
	}

	name := "follower"
	if role == leads || node.role.CompareAndSwap(int32(leadsOnce), int32(refuses)) {
		name = "leader"
	}
	lines := "STAT cluster_role " + name + "\r\nSTAT cluster_leader " + f.outside.address + "\r\n"
	return bytes.Replace(chunk, []byte(anchor), []byte(lines+anchor), 1)
}

func (f *fakeCluster) countAndPace(node *fakeNode, chunk []byte) {
	commands := int64(len(commandLine.FindAll(chunk, -1)))
	node.commands.Add(commands)
	f.commands.Add(commands)
	f.acks.Add(int64(len(ackLine.FindAll(chunk, -1))))

	for range getLine.FindAll(chunk, -1) {
		if f.burst.Add(-1) >= 0 {
			time.Sleep(jobInterval / 8)
		} else {
			<-f.pace.C
		}
	}
}

// watchFlow records whether commands arrive while the program waits for the answer to a probe, which it does for 2 s.
func (f *fakeCluster) watchFlow() {
	underWay := int64(1) // commands that the program may have sent before the probe
	if f.program == "worker" {
		underWay = 4
	}

	before := f.commands.Load()
	time.AfterFunc(1500*time.Millisecond, func() {
		if f.commands.Load()-before > underWay {
			f.flowed.Add(1)
		} else {
			f.stopped.Add(1)
		}
	})
}
