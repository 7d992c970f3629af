package admin

import (
	"net/http"
	"os"
	"strings"
	"time"

	"qserver/admin/api"
	"qserver/internal/apitypes"
)

func (s *Server) serveStatus(w http.ResponseWriter, r *http.Request) {
	reason := s.notReady()
	traffic := s.traffic()
	a := apitypes.Status{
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
		a.Warnings = s.Warnings()
	}

	if st := s.attached.Load(); st != nil {
		v := st.Stats()
		a.Path = strings.ToValidUTF8(v.Path, "\uFFFD")
		a.Messages = &apitypes.Messages{
			Queues:            v.Queues,
			Sessions:          v.Sessions,
			Counts:            apitypes.Counts(api.CountsOf(&v.QueueStats)),
			LeasesLapsedTotal: v.Lapsed,
			HeldLimitTotal:    v.HeldLimit,
		}
		a.Log = &apitypes.Log{
			LSN:         v.LSN,
			SyncedLSN:   v.Synced,
			Bytes:       v.LogBytes,
			SyncsTotal:  v.Syncs,
			Checkpoints: v.Checkpoints,
		}
		a.Tree = &apitypes.Tree{LSN: v.TreeLSN, Bytes: v.TreeBytes, UsedBytes: v.TreeUsed}
		a.Memory = &apitypes.Memory{Bytes: v.MemoryBytes, LimitBytes: v.MemoryLimit}
		if f, ok := st.Store.(formatReporter); ok {
			a.Format, a.FormatHeldBy = f.Format(), f.FormatHeldBy()
		}
	}

	api.WriteJSON(w, http.StatusOK, a)
}

// formatReporter is an optional part of Store.
type formatReporter interface {
	Format() int
	FormatHeldBy() string
}
