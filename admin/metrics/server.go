package metrics

import (
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"qserver/internal/histogram"
	"qserver/storage"
	"qserver/storage/datadir"
)

// Clients holds the statistics of the memcached port. All fields except Connections and MaxConnections count since
// startup.
type Clients struct {
	Connections, MaxConnections    int64 // open now, and allowed
	Accepted, Rejected             int64 // connections; rejected since there were too many
	BytesRead, BytesWritten        uint64
	ProtocolErrors                 uint64
	RefusedLogins, RefusedCommands uint64
	Commands                       map[string]histogram.Counts[uint64] // how long they took, by kind
	NoreplyErrors                  uint64
}

// Replica describes the replication state of a slave or cluster node.
type Replica struct {
	Name      string // a slave's number or a cluster node's address
	Connected bool
	Records   int64         // how many records it is behind; negative if unknown
	Lag       time.Duration // age of the oldest record that it lacks; negative if unknown
}

// leaderFamilies are exported only by a standalone server, master or leader. Replicas would count each message again,
// and know of no reservations.
var leaderFamilies = []family[storage.Stats]{
	{"qserver_messages", "Messages in all queues, by state.", gauge, "state", totalsOfAllQueues(messagesByState)},
	{"qserver_message_bytes", "Total body size of live messages.", gauge, "",
		one(func(s *storage.Stats) float64 { return float64(s.Bytes) })},
	{"qserver_queues", "Number of queues.", gauge, "", one(func(s *storage.Stats) float64 { return float64(s.Queues) })},
	{"qserver_waiting_consumers", "Idle workers that wait for a message. A sustained 0 indicates busy or missing workers.", gauge, "",
		one(func(s *storage.Stats) float64 { return float64(s.Waiters) })},
	{"qserver_enqueued_total", "Messages enqueued.", counter, "", one(func(s *storage.Stats) float64 { return float64(s.TotalItems) })},
	{"qserver_delivered_total", "Deliveries, by whether the get found a message at_once or after_wait. Mostly " +
		"after_wait means there are enough workers.",
		counter, "found", []series[storage.Stats]{
			{"at_once", func(s *storage.Stats) float64 { return float64(s.Gets - s.FoundWaiting) }},
			{"after_wait", func(s *storage.Stats) float64 { return float64(s.FoundWaiting) }},
		}},
	{"qserver_redelivered_total", "Deliveries of previously returned messages, a measure of repeated work.", counter, "",
		one(func(s *storage.Stats) float64 { return float64(s.Redelivered) })},
	{"qserver_waits_timed_out_total", "Blocking gets that timed out.", counter, "",
		one(func(s *storage.Stats) float64 { return float64(s.TimedOut) })},
	{"qserver_acked_total", "Messages acked, including handled failures.", counter, "", one(func(s *storage.Stats) float64 { return float64(s.TotalAcked) })},
	{"qserver_handled_failures_total", "Acks that reported a failure. Subtract it from the acks to get successes.", counter, "",
		one(func(s *storage.Stats) float64 { return float64(s.TotalHandled) })},
	{"qserver_failed_attempts_total", "Failed attempts, including handled failures, but not requeues, expected releases or worker restarts.", counter, "",
		one(func(s *storage.Stats) float64 { return float64(s.FailedAttempts) })},
	{"qserver_returned_total", "Deliveries that ended without an ack, by reason: failed (released by the worker), lapsed " +
		"(lease expired) or disconnected (connection closed).", counter, "reason", []series[storage.Stats]{
		{"failed", func(s *storage.Stats) float64 { return float64(s.Failed) }},
		{"lapsed", func(s *storage.Stats) float64 { return float64(s.Lapsed) }},
		{"disconnected", func(s *storage.Stats) float64 { return float64(s.Disconnected) }},
	}},
	{"qserver_expired_total", "Messages that expired and were deleted. One that is kept as a dead letter counts only then.", counter, "",
		one(func(s *storage.Stats) float64 { return float64(s.TotalExpired) })},
	{"qserver_purged_total", "Messages removed by purges.", counter, "",
		one(func(s *storage.Stats) float64 { return float64(s.TotalPurged) })},
	{"qserver_expired_early_total", "Messages that expired before they were due, because their TTL did not exceed their delay or backoff.",
		counter, "", one(func(s *storage.Stats) float64 { return float64(s.ExpiredEarly) })},
	{"qserver_last_expiry_timestamp_seconds", "When a live message last expired, or 0 if none has since startup. Excludes dead letters removed by dead_ttl.",
		gauge, "", one(func(s *storage.Stats) float64 {
			return float64(max(0, s.LastExpired.Unix(), s.LastExpiredEarly.Unix()))
		})},
	{"qserver_died_total", "Messages that became dead letters.", counter, "", one(func(s *storage.Stats) float64 { return float64(s.Died) })},
	{"qserver_unsafe_acks_total", "Rises while a client acks without receipts from threads, is refused for that, or never acks. " +
		"Make the client use receipts.", counter, "",
		one(func(s *storage.Stats) float64 { return float64(s.UnsafeAcks) })},
	{"qserver_enqueues_deduplicated_total", "Enqueues discarded because their dedup ID was known.", counter, "",
		one(func(s *storage.Stats) float64 { return float64(s.Deduplicated) })},
	{"qserver_held_limit_total", "Gets rejected by a limit on reservations, typically because a worker never acks.", counter, "",
		one(func(s *storage.Stats) float64 { return float64(s.HeldLimit) })},
}

// totalsOfAllQueues adapts per-queue series to read the totals of all queues.
func totalsOfAllQueues(perQueue []series[storage.QueueStats]) (all []series[storage.Stats]) {
	for _, queueSeries := range perQueue {
		readTotal := func(stats *storage.Stats) float64 { return queueSeries.read(&stats.QueueStats) }
		all = append(all, series[storage.Stats]{value: queueSeries.value, read: readTotal})
	}
	return all
}

var storageFamilies = []family[storage.Stats]{
	{"qserver_enqueues_refused_total", "Enqueues refused, by reason: queue_full (max_items or max_bytes), too_large, memory, " +
		"batch_memory, or noreply (any other cause, if the producer did not wait for the reply).", counter, "reason", []series[storage.Stats]{
		{"queue_full", func(s *storage.Stats) float64 { return float64(s.Refused - s.TooLarge) }},
		{"too_large", func(s *storage.Stats) float64 { return float64(s.TooLarge) }},
		{"memory", func(s *storage.Stats) float64 { return float64(s.NoMemory) }},
		{"batch_memory", func(s *storage.Stats) float64 { return float64(s.NoBatchMemory) }},
		{"noreply", func(s *storage.Stats) float64 { return float64(s.QuietRefused) }},
	}},
	{"qserver_throttled_connections", "Connections that are paused now because they write fast while memory is short.", gauge, "",
		one(func(s *storage.Stats) float64 { return float64(s.Throttled) })},
	{"qserver_throttled_total", "Times that a connection was throttled, for up to 50 ms each.", counter, "",
		one(func(s *storage.Stats) float64 { return float64(s.ThrottleDelays) })},
	{"qserver_damaged", "1 if corrupt data was found since startup.", gauge, "", one(func(s *storage.Stats) float64 { return boolToFloat(s.Corrupt) })},
	{"qserver_log_lsn", "Sequence number of the last applied record. Equal on servers that are in sync.", gauge, "",
		one(func(s *storage.Stats) float64 { return float64(s.LSN) })},
	{"qserver_log_bytes", "Size of the update log. It grows while a slave is disconnected.", gauge, "",
		one(func(s *storage.Stats) float64 { return float64(s.LogBytes) })},
	{"qserver_tree_bytes", "Size of the tree file.", gauge, "", one(func(s *storage.Stats) float64 { return float64(s.TreeBytes) })},
	{"qserver_tree_used_bytes", "Bytes in use in the tree file. Free space is reused before the file grows.", gauge, "",
		one(func(s *storage.Stats) float64 { return float64(s.TreeUsed) })},
	{"qserver_memory_bytes", "Memory for queues and messages, counted against -memory.", gauge, "",
		one(func(s *storage.Stats) float64 { return float64(s.MemoryBytes) })},
	{"qserver_memory_limit_bytes", "The value of -memory.", gauge, "", one(func(s *storage.Stats) float64 { return float64(s.MemoryLimit) })},
	{"qserver_syncs_total", "Fsyncs of the update log.", counter, "", one(func(s *storage.Stats) float64 { return float64(s.Syncs) })},
	{"qserver_checkpoints_total", "Batches of records checkpointed from the update log to the tree.", counter, "",
		one(func(s *storage.Stats) float64 { return float64(s.Checkpoints) })},
}

var clientFamilies = []family[Clients]{
	{"qserver_connections_limit", "Maximum number of " +
		"memcached connections.", gauge, "", one(func(c *Clients) float64 { return float64(c.MaxConnections) })},
	{"qserver_connections_total", "memcached connections by result: accepted, or rejected at the limit. A high rate " +
		"suggests that clients reconnect for each command.", counter, "result", []series[Clients]{
		{"accepted", func(c *Clients) float64 { return float64(c.Accepted) }},
		{"rejected", func(c *Clients) float64 { return float64(c.Rejected) }},
	}},
	{"qserver_received_bytes_total", "Bytes received on the " +
		"memcached port.", counter, "", one(func(c *Clients) float64 { return float64(c.BytesRead) })},
	{"qserver_sent_bytes_total", "Bytes sent on the memcached port.", counter, "", one(func(c *Clients) float64 { return float64(c.BytesWritten) })},
	{"qserver_protocol_errors_total", "Malformed memcached commands.", counter, "",
		one(func(c *Clients) float64 { return float64(c.ProtocolErrors) })},
	{"qserver_noreply_errors_total", "Commands with noreply that were rejected or had no effect. Their clients were not told.", counter, "",
		one(func(c *Clients) float64 { return float64(c.NoreplyErrors) })},
	{"qserver_refused_total", "Failed logins and denied commands on the memcached port.",
		counter, "what", []series[Clients]{
			{"login", func(c *Clients) float64 { return float64(c.RefusedLogins) }},
			{"command", func(c *Clients) float64 { return float64(c.RefusedCommands) }},
		}},
}

// server collects the metrics of the whole server.
type server struct{ *Options }

// Describe implements prometheus.Collector. It sends nothing, because the set of metrics depends on the server's role.
func (s server) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector by reading the current statistics.
func (s server) Collect(out chan<- prometheus.Metric) {
	metrics := emitter{out: out}
	metrics.number("qserver_build_info", "Always 1; the label has the version.", gauge, 1, "version", s.Version)

	if s.HTTPConnections != nil {
		metrics.number("qserver_http_connections", "Open HTTP connections.", gauge, float64(s.HTTPConnections()))
	}
	s.collectCredentials(metrics)
	if s.Clients != nil {
		s.collectClients(metrics)
	}
	if s.JobLog != nil {
		emit(metrics, jobLogFamilies, new(s.JobLog()))
	}
	if s.LeaderChanges != nil {
		all, unplanned := s.LeaderChanges()
		metrics.number("qserver_leader_changes_total",
			"Changes of the cluster's leader, including re-elections. Every node counts them, so do not add them up.",
			counter, float64(all))
		metrics.number("qserver_unplanned_leader_changes_total",
			"Changes of the cluster's leader that a fault caused, rather than a command or a graceful stop.",
			counter, float64(unplanned))
	}

	source := s.source()
	recovering := source == nil
	metrics.number("qserver_recovering",
		"1 during startup, while recovering data or waiting for a first snapshot or the cluster.",
		gauge, boolToFloat(recovering))
	if recovering {
		return
	}

	if s.LastBackup != nil {
		unixMillis := max(0, s.LastBackup().UnixMilli()) // the zero time would be negative
		metrics.number("qserver_last_backup_timestamp_seconds",
			"When the last complete backup ended, or 0 if there has been none. It survives restarts and failovers.",
			gauge, float64(unixMillis)/1000)
	}

	// Both ask the other nodes, and a frozen one should delay the scrape only once.
	var wg sync.WaitGroup
	wg.Go(func() { s.collectDifferences(metrics) })
	s.collectReplication(metrics)
	wg.Wait()

	s.collectStorage(metrics, source)
}

// collectDifferences emits a series for each difference between a cluster node and the leader.
func (s server) collectDifferences(metrics emitter) {
	if s.Differences == nil {
		return
	}

	desc := prometheus.NewDesc("qserver_node_differs",
		"1 for each setting, or users, passwords, ca or tls-ca, in which a cluster node differs from the leader. "+
			"Only settings have values. Exported by the leader.",
		[]string{"server", "name", "value", "leader_value"}, nil)
	for _, difference := range s.Differences() {
		metrics.out <- prometheus.MustNewConstMetric(desc, gauge, 1,
			labelText(difference.Server), difference.Name, difference.Value, difference.LeaderValue)
	}
}

// collectCredentials emits when the certificates expire, and whether reloading them or the users has failed.
func (s server) collectCredentials(metrics emitter) {
	if s.Certificates != nil {
		for flag, expiry := range s.Certificates() {
			metrics.number("qserver_certificate_expiry_timestamp_seconds",
				"Earliest expiry of the certificates loaded from tls-cert, tls-ca or admin-ca.",
				gauge, float64(expiry.Unix()), "flag", flag)
		}
	}

	if s.ReloadFailure != nil {
		reloadFailed := s.ReloadFailure() != nil
		metrics.number("qserver_reload_failed",
			"1 from a failed reload of this server's users or certificates until one succeeds.",
			gauge, boolToFloat(reloadFailed))
	}
}

// collectClients emits the metrics of the memcached port.
func (s server) collectClients(metrics emitter) {
	clients := s.Clients()
	metrics.number("qserver_connections", "Open memcached connections.", gauge, float64(clients.Connections))
	emit(metrics, clientFamilies, &clients)

	for kind, latencies := range clients.Commands {
		metrics.histogram("qserver_command_seconds",
			"Command latency from request to response, excluding the time a get waits for a message.",
			&latencies, "command", kind)
	}
}

// collectStorage emits the metrics of the store and its disk. Only a server without a master emits those of messages,
// so that a sum over all servers counts each message once.
func (s server) collectStorage(metrics emitter, source Source) {
	leads := source.Master() == ""
	stats := source.Stats()
	metrics.number("qserver_leads",
		"1 on a standalone server, master or cluster leader. Only these export queue and message metrics.",
		gauge, boolToFloat(leads))

	const writable = "qserver_writable"
	const help = "1 if the server accepts enqueues; 0 if, for example, its disk is full or its " +
		"cluster has no leader. Absent on slaves."
	switch {
	case leads:
		metrics.number(writable, help, gauge, boolToFloat(source.Writable() == nil))
	case s.HasLeader != nil: // a cluster node that is not the leader
		metrics.number(writable, help, gauge, boolToFloat(s.HasLeader()))
	}

	if leads {
		emit(metrics, leaderFamilies, &stats)
		collectBatches(metrics, source)
		metrics.histogram("qserver_wait_seconds",
			"Time from a message becoming due to its delivery. It grows when there are too few workers.", &stats.Wait)
		metrics.histogram("qserver_work_seconds", "Time from the delivery of a message to its ack.", &stats.Work)
	}

	emit(metrics, storageFamilies, &stats)
	metrics.histogram("qserver_commit_seconds",
		"Time to write a group commit to the update log, including any fsync. High values indicate a slow disk.",
		&stats.Commit)

	if stats.StoppedQueue != "" || stats.RecentReadError != "" {
		metrics.number("qserver_unreadable",
			"1 while the disk fails to read stored data, else absent. The label names a stopped queue, if any.",
			gauge, 1, "stopped_queue", strings.ToValidUTF8(stats.StoppedQueue, "\uFFFD"))
	}

	if s.DiskSlow != nil {
		metrics.number("qserver_disk_slow", "1 while this server's fsyncs are persistently slow.",
			gauge, boolToFloat(s.DiskSlow()))
	}

	free, total, err := datadir.Space(stats.Path)
	if err != nil {
		return // omit the disk's metrics
	}
	metrics.number("qserver_disk_free_bytes", "Free space on the data directory's file system.", gauge, float64(free))
	metrics.number("qserver_disk_size_bytes", "Size of the data directory's file system.", gauge, float64(total))
}

// collectReplication emits the connection state and lag of this server's replicas, or its own if it is a slave, and the
// clock offsets.
func (s server) collectReplication(metrics emitter) {
	if s.Replicas != nil {
		for _, replica := range s.Replicas() {
			metrics.replica(replica)
		}
	}

	if s.ClockOffsets != nil {
		for name, ahead := range s.ClockOffsets() {
			metrics.number("qserver_clock_offset_seconds",
				"How far a cluster node's clock is ahead of the majority, or a slave's ahead of its master; "+
					"negative if behind. Exported by the leader or master.",
				gauge, ahead.Seconds(), "server", name)
		}
	}

	if s.PairProblem != nil {
		if cause := s.PairProblem(); cause != "" {
			metrics.number("qserver_pair_problem",
				"1 while this server's pair has no master, two masters, or jobs that only the slave has. Otherwise absent.",
				gauge, 1, "cause", cause)
		}
	}

	if s.Master == nil {
		return
	}
	if master, ok := s.Master(); ok {
		metrics.number("qserver_master_connected", "1 if this slave is replicating from its master.",
			gauge, boolToFloat(master.Connected))
		metrics.number("qserver_master_lag_seconds",
			"How long this slave has been behind its master, as far as it knows.",
			gauge, master.Lag.Seconds())
	}
}

// replica emits a replica's connection state, and its lag unless that is negative, which means unknown.
func (e emitter) replica(state Replica) {
	e.number("qserver_replica_connected", "1 if the slave or cluster node is connected.",
		gauge, boolToFloat(state.Connected), "replica", state.Name)

	if state.Records >= 0 {
		e.number("qserver_replica_lag_records", "Replication lag of the slave or cluster node, in records.",
			gauge, float64(state.Records), "replica", state.Name)
	}

	if state.Lag >= 0 {
		e.number("qserver_replica_lag_seconds", "How long the slave or cluster node has been behind.",
			gauge, state.Lag.Seconds(), "replica", state.Name)
	}
}

// emitter sends values to Prometheus as constant metrics.
type emitter struct{ out chan<- prometheus.Metric }

// emit reads the value of each series in families from stats, and sends it to Prometheus.
func emit[T any](metrics emitter, families []family[T], stats *T) {
	for _, metric := range families {
		for _, metricSeries := range metric.series {
			value := metricSeries.read(stats)
			if metric.label == "" {
				metrics.number(metric.name, metric.help, metric.kind, value)
			} else {
				metrics.number(metric.name, metric.help, metric.kind, value, metric.label, metricSeries.value)
			}
		}
	}
}

// number emits a counter or gauge. label is either empty, or the name and value of one label.
func (e emitter) number(name, help string, kind prometheus.ValueType, value float64, label ...string) {
	labelNames, labelValues := labels(label)
	desc := prometheus.NewDesc(name, help, labelNames, nil)
	e.out <- prometheus.MustNewConstMetric(desc, kind, value, labelValues...)
}

// histogram emits a histogram of durations, in seconds. label is either empty, or the name and value of one label.
func (e emitter) histogram(name, help string, counts *histogram.Counts[uint64], label ...string) {
	// In Prometheus, each bucket includes the counts of all lower ones.
	buckets := make(map[float64]uint64, len(histogram.Bounds))
	cumulative := uint64(0)
	for i, bound := range histogram.Bounds {
		cumulative += counts.Buckets[i]
		buckets[bound.Seconds()] = cumulative
	}

	labelNames, labelValues := labels(label)
	desc := prometheus.NewDesc(name, help, labelNames, nil)
	e.out <- prometheus.MustNewConstHistogram(desc, counts.Total(), counts.Sum, buckets, labelValues...)
}

// labels splits an optional label, such as {"state", "ready"}, into the lists of names and values that Prometheus
// takes.
func labels(label []string) (names, values []string) {
	if len(label) == 0 {
		return nil, nil
	}
	return label[:1], []string{labelText(label[1])}
}
