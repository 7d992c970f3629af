//go:build e2e

package dashboard

// checkNodeDifferences expects the servers page to say how a node differs, what to do, whose disk is slow, and
// that the leader changes too often.
func checkNodeDifferences(b *browser) {
	const text = "-sync is enqueue, but always on the leader"

	b.open("servers")
	b.alter("/cluster", `const node = {voter: true, reachable: true, lsn: 5};
		r.leader = 'a:1';
		r.frequent_leader_changes = 4;
		r.members = [{...node, id: 'a', address: 'a:1', slow_sync_ms: 120}, {...node, id: 'b', address: 'b:1'}];
		r.differences = [{address: 'b:1', name: 'sync', text: '`+text+`'}]`)
	b.shows("tr", "b:1", "differs from the leader", text)
	b.reads("qserver init -node NODE -update")
	b.shows("tr", "a:1", "slow disk", "An fsync takes about 120")
	b.reads("changed unexpectedly 4 times")
	b.reads("set -cluster-timeout to 2s or more")
}
