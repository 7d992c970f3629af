package cluster

import (
	"fmt"
	"maps"
	"sync"

	"github.com/hashicorp/raft"
)

// Invariants checks Raft's safety rules on all nodes of a simulation, at every response and whenever a node starts or stops:
//
//   - A node's term never falls, in memory or on disk, even across restarts.
//   - A node votes once per term, and accepts nothing from a term below one that it has reached.
//   - A term has one leader, whose lease ends before a later leader serves clients.
//   - A committed entry is the same on all nodes, and leaves a log only for a snapshot that covers it.
//
// The zero value is ready to use.
type Invariants struct {
	mu       sync.Mutex
	running  map[*watchedNode]bool
	nodes    map[string]*nodeFacts    // by ID: a node that loses its disk gets a new one
	clusters map[string]*clusterFacts // likewise: a recovery founds a new one
	reported map[string]bool          // each rule is reported once
	forked   bool
}

// nodeFacts is what a node must remember across restarts.
type nodeFacts struct {
	address   string
	term      uint64
	votes     map[uint64]string // by term
	committed uint64            // index of the last committed entry that was seen in its log
}

type clusterFacts struct {
	leaders   map[uint64]string      // by term
	committed map[uint64]entryDigest // by index
	serving   uint64                 // the latest term whose leader has served clients
}

type entryDigest struct {
	term uint64
	sum  uint32
}

// watchedNode is one run of a node.
type watchedNode struct {
	*Node
	all      *Invariants
	facts    *nodeFacts
	compared uint64 // index up to which this run's log has been checked
	report   func(string)
	hold     func(Message) Delay
}

// Watch checks a node that has just been opened, until stop is called. hold decides on each request to the node, and on its response.
func (v *Invariants) Watch(n *Node, report func(string), hold func(Message) Delay) (stop func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.running == nil {
		v.running, v.nodes, v.clusters, v.reported = map[*watchedNode]bool{}, map[string]*nodeFacts{}, map[string]*clusterFacts{}, map[string]bool{}
	}
	if v.nodes[n.self.ID] == nil {
		v.nodes[n.self.ID] = &nodeFacts{address: n.Address, votes: map[uint64]string{}}
	}
	w := &watchedNode{Node: n, all: v, facts: v.nodes[n.self.ID], report: report, hold: hold}
	w.checkStoredTerm()
	v.running[w] = true
	watchedNodes.Store(n, w)
	return func() {
		v.mu.Lock()
		defer v.mu.Unlock()
		delete(v.running, w)
		watchedNodes.Delete(n)
	}
}

// Forget is for a stopped node whose files a test replaces with older ones. The node then forgets what it has
// confirmed, which the checks would otherwise report as a bug.
func (v *Invariants) Forget(address string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	maps.DeleteFunc(v.nodes, func(_ string, f *nodeFacts) bool { return f.address == address })
}

// AllowFork is for a test in which such a node forms a majority. Only the rules for each node's own terms and votes remain.
func (v *Invariants) AllowFork() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.forked = true
}

// Check checks the current state of all nodes.
func (v *Invariants) Check() {
	v.mu.Lock()
	defer v.mu.Unlock()
	for w := range v.running {
		r := w.raft.Load()
		if r == nil {
			continue
		}
		term := r.CurrentTerm()
		if w.disconnected() {
			continue
		}
		if term < w.facts.term {
			w.violated("its term fell from %d to %d", w.facts.term, term)
		}
		w.facts.term = max(w.facts.term, term)
		w.checkStoredTerm()
		if !v.forked {
			w.checkLog(r)
			w.checkLease()
		}
	}
}

// disconnected reports whether the node has closed its network. From then on, Raft is not told if a vote could not be stored.
func (w *watchedNode) disconnected() bool {
	select {
	case <-w.network.closedAll:
		return true
	default:
		return false
	}
}

func (w *watchedNode) violated(format string, args ...any) {
	if !w.all.reported[format] {
		w.all.reported[format] = true
		w.report(fmt.Sprintf(format, args...))
	}
}

func (w *watchedNode) clusterFacts() *clusterFacts {
	id := w.clusterID()
	if w.all.clusters[id] == nil {
		w.all.clusters[id] = &clusterFacts{leaders: map[uint64]string{}, committed: map[uint64]entryDigest{}}
	}
	return w.all.clusters[id]
}

func (w *watchedNode) checkStoredTerm() {
	if !w.votes.mu.TryLock() { // its disk may hang
		return
	}
	defer w.votes.mu.Unlock()
	if stored := w.votes.current.Term; stored < w.facts.term {
		w.violated("its stored term is %d, but it had reached term %d", stored, w.facts.term)
	}
}

func (w *watchedNode) checkLog(r *raft.Raft) {
	l, committed := w.raftLog, w.clusterFacts().committed
	commit := max(w.facts.committed, min(r.CommitIndex(), l.syncedIndex())) // Raft counts a leader's entries before they are synced
	l.mu.RLock()
	defer l.mu.RUnlock()
	if last := max(l.lastIndexLocked(), l.base.index); last < w.facts.committed {
		w.violated("its log ends at entry %d, but had the committed entry %d", last, w.facts.committed)
	}
	// The last entry is compared again, because replacing any earlier one replaces it too.
	for i := max(w.compared, l.entries.first, 1); i <= min(commit, l.lastIndexLocked()); i++ {
		e := l.entries.list[i-l.entries.first]
		got := entryDigest{e.term, e.sum}
		if want, ok := committed[i]; ok && got != want {
			w.violated("the committed entry %d changed from %+v to %+v", i, want, got)
		}
		committed[i], w.compared, w.facts.committed = got, i, max(w.facts.committed, i)
	}
}

func (w *watchedNode) checkLease() {
	if !w.Confirmed() {
		return
	}
	c := w.clusterFacts()
	w.mu.Lock()
	term := w.leadTerm
	w.mu.Unlock()
	if term != 0 && term < c.serving {
		w.violated("its lease of term %d is valid after the leader of term %d has begun to serve", term, c.serving)
	}
	c.serving = max(c.serving, term)
}

// checkRequest returns the highest term that the node has reached.
func (w *watchedNode) checkRequest(kind MessageKind, request rpcFields) (promised uint64) {
	w.all.mu.Lock()
	defer w.all.mu.Unlock()
	if !w.all.forked && (kind == AppendEntries || kind == Heartbeat || kind == InstallSnapshot) {
		leaders := w.clusterFacts().leaders
		if other, ok := leaders[request.Term]; ok && other != string(request.ID) {
			w.violated("term %d has the leaders %s and %s", request.Term, other, request.ID)
		}
		leaders[request.Term] = string(request.ID)
	}
	return w.facts.term
}

func (w *watchedNode) checkResponse(kind MessageKind, request, response rpcFields, promised uint64) {
	defer w.all.Check()
	w.all.mu.Lock()
	defer w.all.mu.Unlock()
	if kind == RequestPreVote || !response.Success && !response.Granted || w.disconnected() {
		return
	}
	if vote, ok := w.facts.votes[promised]; ok && request.Term < promised {
		w.violated("it accepted %v of term %d after voting for %s in term %d", kind, request.Term, vote, promised)
	} else if request.Term < promised {
		w.violated("it accepted %v of term %d after reaching term %d", kind, request.Term, promised)
	}
	if n := len(request.Entries); n > 0 && request.Entries[n-1].Term > request.Term {
		w.violated("it accepted an entry of term %d from the leader of term %d", request.Entries[n-1].Term, request.Term)
	}
	if kind == RequestVote {
		if other, ok := w.facts.votes[request.Term]; ok && other != string(request.ID) {
			w.violated("it voted for both %s and %s in term %d", other, request.ID, request.Term)
		}
		w.facts.votes[request.Term] = string(request.ID)
	}
	w.facts.term = max(w.facts.term, request.Term)
}
