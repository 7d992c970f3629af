//go:build e2e

package dashboard

// checkUnknownValues expects no page to show a zero, or to fail, where the server has no value.
func checkUnknownValues(b *browser) {
	b.open("recurring")
	b.alter("/cron", `const at = '2026-01-02T03:04:05Z';
		r.schedules = [{name: 'once', queue: 'shop', line: 'at ' + at, last: at, runs: [{at, id: 1, state: 'done'}]}]`)
	b.shows("tr", "once", "left the queue", "finished")

	const skipAll = `for (const c of r.classes) Object.assign(c, {succeeded: 0, failed: 0, skipped: 77, wait_mean_ms: 0})`
	b.open("classes")
	b.alter("/classes", skipAll)
	b.shows("table", "Skipped", "77 – – –")
	b.open("class?name=shop&class=UserMailer%23welcome")
	b.alter("/classes", skipAll)
	b.shows(".facts", "Skipped 77")

	b.open("workers")
	b.alter("/workers", `r.workers = [{address: 'a:1', queues: [], held: []}];
		r.need = [{queue: 'untimed', queue_escaped: 'untimed', in_per_s: 5, mean_ms: 0, needed: 0, there: 3}]`)
	b.shows("tr", "untimed", "– 3")

	b.open("servers")
	b.alter("/cluster", `const node = {voter: true, reachable: true, lsn: 5};
		r.members = [{...node, id: 'a', address: 'new:1', forwarded_clients: 77}, {...node, id: 'b', address: 'old:1'}]`)
	b.shows("tr", "new:1", "5 77")
	b.shows("tr", "old:1", "5 –")

	b.open("servers")
	b.alter("/cluster", "delete r.members")
	b.alter("/replication", `r.master = {address: 'a:1', state: 'connecting', lag_records: 0, lag_seconds: 0}`)
	b.reads("The lag is unknown")
}
