// Package cluster makes several servers hold the same messages, elect a leader, and go on when one is lost.
//
// A Node is a server's part in it. It is the Consensus of the server's store: see storage.Consensus. hashicorp/raft elects the leader and orders the store's
// records; only this package uses it.
//
//	node.go                            starts and ends the parts
//	lead.go, election.go, transfer.go  who leads, and how that changes
//	runs.go, apply.go                  records of the store as entries of raft's log, and back
//	log.go, entries.go, reclaim.go     raft's log
//	votes.go, files.go                 what else raft must not forget
//	pieces.go, patience.go             requests to followers that are slow
//	snapshot.go, sendcopy.go           copies of all messages, for followers that are far behind
//	network.go, secret.go, transport.go  the port for other servers, and raft's requests
//	clients.go, forwarders.go          clients that are handed through to the leader
//	reach.go                           whether followers can connect to the leader
//	join.go, members.go, status.go     servers that come and go, and what people see of them
//	reconfigure.go, moved.go           membership changes that keep a majority; nodes with a new address
//	copies.go, refusal.go              two processes that run as the same node
//	format.go, drain.go                activation of a data format; draining a node
//	check.go, lag.go, foreign.go       whether a node can stop; followers' progress; nodes of another cluster
//	inbox.go, stale.go                 incoming requests and heartbeats; requests that are out of date
//	disk.go, logspace.go               full, hanging and damaged disks
//	clocks.go                          the majority's time, and nodes whose clocks differ from it
//	verify.go                          detection of missing and outdated files
//	lineage.go                         detection of nodes whose records have diverged
//	aside.go                           data that a node keeps when it rejoins with an empty store
//	future.go, sessionkey.go           waiting for raft; the key that signs dashboard logins
//	folder.go                          data folders of servers that are not running
//
// # Call path: enqueue in a cluster
//
//  1. A follower intercepts the command in conn.elsewhere, dials the leader (Node.Connect) and forwards the rest of the
//     connection (conn.handThrough). The leader accepts it in Server.ServeClient.
//  2. The enqueue proceeds as in docs/architecture.md, except that committer.writeStagedLocked first calls Node.Commit, which
//     returns once a majority has the records in its Raft log (entryLog.StoreLogs).
//  3. On each follower, applier.Apply learns of the commit, and feeder.loop calls Store.ApplyMaster. Unlike a slave, a follower
//     first reads the cold messages that the records change (checkpointer.preload), so it can lead without a checkpoint.
//  4. After an election, Node.lead waits for the winner's store to catch up, then promotes it. The old leader reopens its store
//     to discard uncommitted records.
//
// Deadlines between servers measure progress, not total time, so that a slow link or disk is not mistaken for a dead one. For
// example, transport.sendPieces splits a Raft request into pieces that suit the follower's speed.
package cluster
