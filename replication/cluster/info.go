package cluster

import (
	"cmp"
	"errors"
	"time"

	"qserver/storage"
	records "qserver/storage/queue"
)

// Info is the state that a node reports to other nodes.
type Info struct {
	ID      string   `json:"id"`
	Address string   `json:"address"`
	Version string   `json:"version"`
	Cluster string   `json:"cluster"` // "": it belongs to none yet
	Empty   bool     `json:"empty"`   // it has no messages
	Peers   []string `json:"peers"`   // its Options.Peers
	Reason  string   `json:"reason,omitempty"`
	Leader  bool     `json:"leader"`            // it leads, and a majority has recently confirmed that
	LSN     uint64   `json:"lsn"`               // of the last record that it has applied
	Problem string   `json:"problem,omitempty"` // a sentence for people
	Members []Member `json:"members,omitempty"`

	Diverged []string `json:"diverged,omitempty"` // directories in which it keeps records that the cluster lacks
	Aside    []string `json:"aside,omitempty"`    // directories in which it keeps unusable data

	Reads        int    `json:"reads,omitempty"`          // newest record format that it and its slaves accept
	FormatHeldBy string `json:"format_held_by,omitempty"` // why that is not the newest one of its version

	HasLeader bool           `json:"has_leader"`
	Lags      map[string]lag `json:"lags,omitempty"` // of a leader: the followers that do not keep up, by ID

	Stalled string `json:"stalled,omitempty"` // why its writes hang
	Refuses string `json:"refuses,omitempty"` // why it accepts no new client

	Unwritable string `json:"unwritable,omitempty"` // of a leader: why it refuses enqueues

	ForwardFault *forwardFault `json:"forward_fault,omitempty"`

	ProblemCode string `json:"problem_code,omitempty"` // the kind of Problem

	Process string    `json:"process,omitempty"` // differs between a node and its copy
	Last    *Position `json:"last,omitempty"`    // the end of its Raft log; nil: it is starting

	Clock clockReport `json:"clock"`

	Slaves []string `json:"slaves,omitempty"` // the sids of its connected slaves

	ReloadError string `json:"reload_error,omitempty"` // why its last reload failed

	ForwardedClients int `json:"forwarded_clients"`

	Shared sharedReport `json:"shared,omitzero"`

	PendingSettings []string `json:"pending_settings,omitempty"` // they await a restart

	LostJobs LostJobs `json:"lost_jobs,omitzero"`

	RecentChanges []leaderChange `json:"leader_changes,omitempty"` // the recent ones

	Restore int `json:"restore,omitempty"` // its Options.Restore

	// SlowSyncMS is Node.SlowSync. It is not a Problem, which would mean that the node is faulty.
	SlowSyncMS int64 `json:"slow_sync_ms,omitempty"`
}

// info returns the state that this node reports to other nodes: its identity, role, progress and problems. It takes
// n.mu.
func (n *Node) info() Info {
	n.mu.Lock()
	info := Info{
		ID:      n.self.ID,
		Address: n.Address,
		Version: n.Version,
		Cluster: n.self.Cluster,
		Peers:   n.Peers,
		Reason:  n.notJoinedReason,
		Restore: n.Restore,
	}
	store := n.store // nil while the store is being reopened
	server := n.server
	n.mu.Unlock()

	info.Leader = n.servingAsLeader.Load() && n.Confirmed() // a majority must have confirmed the leadership recently
	info.Process = n.processID()
	info.Last = n.lastEntry() // the end of the Raft log
	info.Members = n.members()

	info.setArchivedDirs(n.Dir) // where it keeps corrupt or diverged data that it has replaced
	n.checkHealthInto(&info, store, server)
	info.Clock = n.reportClock()
	info.Shared = reportShared(n.key, server.Shared)
	if server.PendingSettings != nil {
		info.PendingSettings = server.PendingSettings()
	}
	if n.stopping.Load() {
		info.setProblem(errShuttingDown)
	}

	info.HasLeader = n.HasLeader()
	info.Lags = n.lagsIfLeading()
	info.RecentChanges = n.history.report()
	info.ForwardedClients = n.forwardedClients()
	if store != nil {
		info.setStoreState(store)
	}

	// The supported record format must be reported even during a reopen, so use server.Store, which stays set.
	info.setFormat(server.Store)
	return info
}

// setArchivedDirs lists the subdirectories of dataDir into which the node has moved earlier data. A failure counts as a
// problem, because it may hide diverged records.
func (i *Info) setArchivedDirs(dataDir string) {
	var divergedErr, asideErr error
	i.Diverged, divergedErr = divergedDirs.list(dataDir)
	i.Aside, asideErr = unusableDirs.list(dataDir)

	if err := cmp.Or(divergedErr, asideErr); err != nil {
		i.setProblem(err)
	}
}

// checkHealthInto runs the node's health checks, and records their failures in info. store may be nil.
func (n *Node) checkHealthInto(info *Info, store *storage.Store, server Server) {
	if problem := storeProblem(store); problem != nil {
		info.setProblem(problem)
	}

	info.Stalled = failureText(n.checkLocalStall) // why writes hang
	info.Refuses = failureText(server.Accepts)    // why new clients are refused
	info.ReloadError = failureText(server.ReloadFailure)
	info.ForwardFault = n.forwardFault() // why clients cannot be forwarded to the leader
	info.SlowSyncMS = n.SlowSync().Milliseconds()
}

// SlowSync returns about how long an fsync of the Raft log takes if the disk is persistently slow, and otherwise 0.
func (n *Node) SlowSync() time.Duration { return n.raftLog.ulog.SlowSync() }

// lagsIfLeading returns the followers that do not keep up, or nil unless this node leads.
func (n *Node) lagsIfLeading() map[string]lag {
	if !n.servingAsLeader.Load() {
		return nil
	}

	if lags := n.lags.Load(); lags != nil {
		return *lags
	}
	return nil
}

// setFormat sets the newest record format that the node accepts, and what holds back a newer one. store is nil
// until one has been attached.
func (i *Info) setFormat(store *storage.Store) {
	if store == nil {
		i.FormatHeldBy = "starting"
		return
	}

	i.Reads = store.Reads()
	i.FormatHeldBy = store.FormatBlockers(records.NewestFormat)
}

// failureText returns the text of the error from check, or "" if check is nil or passes.
func failureText(check func() error) string {
	if check == nil {
		return ""
	}

	if err := check(); err != nil {
		return err.Error()
	}
	return ""
}

// hasMessages reports whether the node is known to have messages. Until it has opened its data, it is not Empty either.
func (i *Info) hasMessages() bool { return !i.Empty && i.LSN > 0 }

// setStoreState sets the fields that only an open store can provide.
func (i *Info) setStoreState(store *storage.Store) {
	i.Empty = store.Empty()
	i.LSN = store.AppliedLSN()
	i.Slaves = store.Retention().Connected()
	i.LostJobs = recentLostJobs(store)

	// Being read-only is normal for a follower.
	err := store.Writable()
	if err != nil && !errors.Is(err, storage.ErrReadOnly) {
		i.Unwritable = err.Error()
	}
}
