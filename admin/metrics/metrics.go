// Package metrics serves Prometheus metrics for the server and for the queues that a request selects. Start reading at
// Handler, which gets its data from Options and a Source.
//
// Metrics are computed for each request, so they cost nothing between scrapes. server.go defines the server-wide
// metrics. queues.go defines the per-queue metrics, and writes them without the client library, because 10,000 queues
// produce over 200,000 lines. docs/metrics.md lists all metrics, and a test compares it with these tables. relay.go
// serves the metrics and health checks of qserver relay.
package metrics

import (
	"bufio"
	"compress/gzip"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"time"

	"github.com/klauspost/compress/gzhttp"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/common/expfmt"

	"qserver/access"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/internal/turns"
	"qserver/jobs/attempts"
	"qserver/jobs/joblog"
	"qserver/jobs/storewait"
	"qserver/storage"
)

// Source provides the store's statistics. *storage.Store implements it and documents the methods.
type Source interface {
	Stats() storage.Stats
	EachQueue(after string, use func(*storage.QueueStats) bool)
	Writable() error
	Master() string
	Classes() *attempts.Classes
	StoreWaits() []storewait.Hint
	BatchUsageByQueue() map[string]*storage.BatchUsage
}

// Options supplies the data for the metrics. If a function is nil, its metrics are omitted.
type Options struct {
	Version string
	Log     *slog.Logger // discards if nil

	Store           func() Source // returns nil during recovery, which omits storage and replication metrics
	Clients         func() Clients
	HTTPConnections func() int64
	Certificates    func() map[string]time.Time // the earliest expiry in each file, by its flag

	Replicas  func() []Replica       // of this server: slaves, or the other members if it leads a cluster
	Master    func() (Replica, bool) // how far this server is behind its master; false: it has none
	HasLeader func() bool            // some server leads the cluster; nil: there is no cluster

	PairProblem func() (cause string) // of this server's master/slave pair; "" if there is none

	JobLog func() joblog.Stats

	ClockOffsets func() map[string]time.Duration // how far the clocks of slaves and cluster nodes are ahead, by name

	LastBackup    func() time.Time // the zero time if there has been none
	ReloadFailure func() error     // the error of the last reload of users and certificates

	Differences func() []Difference // between this server and the other members, if it leads a cluster

	DiskSlow func() bool // this server's fsyncs are persistently slow

	LeaderChanges func() (all, unplanned int64) // since this server started; nil: there is no cluster
}

// Difference is a setting, or the users or a CA, in which a cluster node differs from the leader.
type Difference struct {
	Server, Name       string
	Value, LeaderValue string // empty unless it is a setting
}

// Limits of requests.
const (
	maxScrapes  = 4                // concurrent requests that list queues
	maxTime     = 10 * time.Second // for a request and its response; Prometheus's default timeout
	scanTimeout = 3 * time.Second  // for the scan of all queues
)

type handler struct {
	Options
	registry     *prometheus.Registry
	scrapes      chan struct{} // has a token for each request that lists queues
	scanThrottle *turns.Turns  // serializes their scans
}

// Handler returns the handler for /metrics. It serves the server-wide metrics, and those of each queue whose whole name
// matches a regular expression in ?queue=. It compresses them for clients that accept gzip, as Prometheus does.
func Handler(options Options) http.Handler {
	if options.Log == nil {
		options.Log = slog.New(slog.DiscardHandler)
	}

	h := &handler{
		Options:      options,
		registry:     prometheus.NewRegistry(),
		scrapes:      make(chan struct{}, maxScrapes),
		scanThrottle: turns.New(),
	}
	h.registry.MustRegister(
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		server{Options: &h.Options},
	)

	// The options are valid, so this cannot fail.
	compress, _ := gzhttp.NewWrapper(gzhttp.CompressionLevel(gzip.BestSpeed), gzhttp.EnableZstd(false))
	return compress(h)
}

// ServeHTTP responds to a Prometheus scrape with the server's metrics, and those of the queues that match a regular
// expression in ?queue=.
func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		w.Header().Set("Allow", "GET, HEAD")
		httpjson.WriteError(w, http.StatusMethodNotAllowed, "method not allowed; allowed: GET, HEAD")
		return
	}

	queueFilter, err := parseFilter(r.URL.Query()["queue"])
	if err != nil {
		httpjson.WriteError(w, http.StatusBadRequest, err.Error())
		return
	}

	// Only a few scrapes may list queues at once, so a slow client must not be able to stay for ever.
	deadline := time.Now().Add(maxTime)
	_ = http.NewResponseController(w).SetWriteDeadline(deadline.Add(time.Second)) // leaves time to report a timeout

	// Only a server that has no master exports metrics by queue, and only for the requested queues.
	source := h.source() // the store, or nil while it recovers
	leads := source != nil && source.Master() == ""
	if !leads || len(queueFilter) == 0 {
		h.writeMetrics(w, &queueTables{})
		return
	}

	h.serveWithQueues(r.Context(), w, source, queueFilter, deadline)
}

// serveWithQueues responds to a scrape that lists queues, unless too many others do or the listing takes too long.
func (h *handler) serveWithQueues(
	ctx context.Context, w http.ResponseWriter, source Source, queueFilter filter, deadline time.Time,
) {
	select {
	case h.scrapes <- struct{}{}:
		defer func() { <-h.scrapes }()
	default:
		message := fmt.Sprintf("%d other requests are listing queues: try again later", maxScrapes)
		httpjson.Refuse(w, http.StatusServiceUnavailable, apitypes.CodeUnavailable, message)
		return
	}

	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()

	var tables queueTables
	if err := h.collectQueues(ctx, source, queueFilter, &tables); err != nil {
		httpjson.Refuse(w, http.StatusServiceUnavailable, apitypes.CodeUnavailable,
			"listing the queues took too long: request fewer queues, or use a simpler expression")
		return
	}

	h.writeMetrics(w, &tables)
}

// queueTables holds the metrics of the requested queues.
type queueTables struct {
	queues     table[storage.QueueStats]
	storeWaits table[storewait.Summary]
	classes    classTables
}

// writeMetrics responds with the server-wide metrics, followed by those of the given queues and job classes.
func (h *handler) writeMetrics(w http.ResponseWriter, tables *queueTables) {
	families, err := h.registry.Gather()
	if err != nil { // the remaining metrics are still usable
		h.Log.Warn("some metrics are missing", "error", err)
	}

	w.Header().Set("Content-Type", string(expfmt.NewFormat(expfmt.TypeTextPlain)))

	const bufferSize = 64 << 10
	out := bufio.NewWriterSize(w, bufferSize)
	for _, family := range families {
		if _, err := expfmt.MetricFamilyToText(out, family); err != nil {
			return // the client has gone
		}
	}

	// The tables can be very long, so write them on a low-priority thread.
	turns.Aside(func() {
		if err := tables.queues.write(out); err != nil {
			return
		}
		if err := tables.storeWaits.write(out); err != nil {
			return
		}
		if err := tables.classes.failing.write(out); err != nil {
			return
		}
		if err := tables.classes.named.write(out); err != nil {
			return
		}
		out.Flush()
	})
}

// collectQueues fills the tables with the metrics of the wanted queues and their job classes. It fails after
// scanTimeout, or if ctx is done. Scans run one at a time, so it must not be called from within another. The Source
// does its own locking.
func (h *handler) collectQueues(ctx context.Context, source Source, wanted filter, tables *queueTables) error {
	return h.scanThrottle.Take(ctx, func() error {
		ctx, cancel := context.WithTimeout(ctx, scanTimeout)
		defer cancel()

		tables.queues.families = queueFamilies
		tables.storeWaits.families = storeWaitFamilies
		tables.classes = listClasses(source, wanted, access.UserOf(ctx).Permissions)
		storeWaits := storewait.ByQueue(source.StoreWaits())

		source.EachQueue("", func(q *storage.QueueStats) bool {
			if label := labelText(q.Name); wanted.match(label) {
				queueLabel := labelPair("queue", label)
				tables.queues.add(queueLabel, q)
				addStoreWaits(&tables.storeWaits, queueLabel, storeWaits[q.Name])
			}
			return ctx.Err() == nil // false stops the scan
		})
		return ctx.Err()
	})
}

// source returns the store, or nil if there is none or it is still recovering.
func (o *Options) source() Source {
	if o.Store == nil {
		return nil
	}
	return o.Store()
}
