package admin

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"time"

	"qserver/admin/api"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
)

// serveStatus responds with the server's version, readiness and connections. Once recovery has finished, it adds the
// store's statistics.
func (s *Server) serveStatus(w http.ResponseWriter, r *http.Request) {
	reason := s.notReadyReason()
	traffic := s.traffic()
	status := apitypes.Status{
		Version:   s.Version,
		PID:       os.Getpid(),
		StartedAt: s.started.UTC(),
		UptimeMS:  time.Since(s.started).Milliseconds(),
		Ready:     reason == "",
		Reason:    reason,
		Connections: apitypes.Connections{
			Open:  traffic.Connections,
			Total: traffic.ConnectionsTotal,
			Busy:  traffic.Busy,
			HTTP:  s.conns.count(),
		},
	}
	if s.Warnings != nil {
		status.Warnings = s.Warnings()
	}

	if backend := s.attached.Load(); backend != nil {
		addStoreStatus(&status, backend.Store)
	}

	httpjson.Write(w, http.StatusOK, status)
}

// addStoreStatus fills in the parts of status that are known only after recovery.
func addStoreStatus(status *apitypes.Status, store Store) {
	stats := store.Stats()
	status.Path = strings.ToValidUTF8(stats.Path, "\uFFFD")

	if stats.StoppedQueue != "" {
		status.Warnings = append(status.Warnings, fmt.Sprintf("queue %q is stopped, because the disk cannot read it; "+
			"it may need qserver repair, see docs/recovery.md#a-stopped-queue", stats.StoppedQueue))
	}
	if stats.RecentReadError != "" {
		cause := strings.ToValidUTF8(stats.RecentReadError, "\uFFFD")
		warning := "the disk cannot read some stored data (" + cause + "); see docs/recovery.md#a-stopped-queue"
		status.Warnings = append(status.Warnings, warning)
	}

	status.Messages = &apitypes.Messages{
		Queues:            stats.Queues,
		Sessions:          stats.Sessions,
		Counts:            apitypes.Counts(api.CountsOf(&stats.QueueStats)),
		LeasesLapsedTotal: stats.Lapsed,
		HeldLimitTotal:    stats.HeldLimit,
	}

	status.Log = &apitypes.Log{
		LSN:         stats.LSN,
		SyncedLSN:   stats.Synced,
		Bytes:       stats.LogBytes,
		SyncsTotal:  stats.Syncs,
		Checkpoints: stats.Checkpoints,
	}
	status.Tree = &apitypes.Tree{LSN: stats.TreeLSN, Bytes: stats.TreeBytes, UsedBytes: stats.TreeUsed}
	status.Memory = &apitypes.Memory{Bytes: stats.MemoryBytes, LimitBytes: stats.MemoryLimit}

	status.Format = store.Format()
}
