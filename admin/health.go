package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/storage"
)

type healthJSON struct {
	Status string `json:"status"`          // "ok" or "unavailable"
	Error  string `json:"error,omitempty"` // why it is unavailable
	Advice string `json:"advice,omitempty"`
}

// serveHealth always responds with 200, to show that the process is alive.
func (s *Server) serveHealth(w http.ResponseWriter, r *http.Request) {
	httpjson.Write(w, http.StatusOK, healthJSON{Status: "ok"})
}

// serveReady serves /readyz. By default it checks that the server accepts new clients and enqueues. ?for=workers checks
// only what workers need, ?for=leader also that the server does not forward them, and ?for=restart whether a rolling
// restart may continue.
func (s *Server) serveReady(w http.ResponseWriter, r *http.Request) {
	var reason, advice string
	switch purpose := r.URL.Query().Get("for"); purpose {
	case "":
		reason = s.notReadyForClients()

		// Workers could still use this server, so point out the check that is meant for them.
		if reason != "" && s.notReadyForWorkers() == "" {
			advice = apitypes.WorkersCheckAdvice
			s.warnOfPlainCheck(r.RemoteAddr, reason)
		}
	case "workers":
		reason = s.notReadyForWorkers()
	case "leader":
		reason = s.notReadyAsLeader()
	case "restart":
		reason = s.notReadyForRestart(r.Context())
	default:
		writeError(w, r, http.StatusBadRequest, fmt.Sprintf("for=%.40q: expected workers, leader or restart", purpose))
		return
	}

	if reason != "" {
		health := healthJSON{Status: "unavailable", Error: reason, Advice: advice}
		httpjson.Write(w, http.StatusServiceUnavailable, health)
		return
	}
	httpjson.Write(w, http.StatusOK, healthJSON{Status: "ok"})
}

// notReadyForClients returns why the server should get no new work or would refuse a new memcached client, or "" if it
// is ready.
func (s *Server) notReadyForClients() string {
	if reason := s.notReadyReason(); reason != "" {
		return reason
	}
	if err := s.checkAcceptsClients(); err != nil {
		return err.Error()
	}
	return ""
}

// warnOfPlainCheck logs that plain /readyz has failed although ?for=workers would pass.
func (s *Server) warnOfPlainCheck(from, reason string) {
	s.plainCheckWarnings.Do(func() {
		s.log.Warn("a check of /readyz failed, which may shut out workers", "from", from, "reason", reason,
			"advice", apitypes.WorkersCheckAdvice)
	})
}

// notReadyReason returns the reason why the server should get no new work, or "" if it is ready.
func (s *Server) notReadyReason() string {
	tolerateNothing := func(error) bool { return false }
	return s.notReadyExcept(tolerateNothing)
}

// notReadyForWorkers returns why workers cannot use the server, or "" if they can. It ignores conditions that only
// block enqueues.
func (s *Server) notReadyForWorkers() string { return s.notReadyExcept(BlocksOnlyEnqueues) }

// notReadyAsLeader returns why workers cannot use the server without being forwarded, or "" if they can.
func (s *Server) notReadyAsLeader() string {
	// The role comes first, because load balancers ask often, and a follower's other checks connect to the leader.
	if s.Cluster != nil && s.Cluster.Leader() != nil {
		return "not the leader"
	}
	return s.notReadyForWorkers()
}

// BlocksOnlyEnqueues reports whether workers can still take and ack jobs despite this error of Store.Writable.
func BlocksOnlyEnqueues(err error) bool {
	return errors.Is(err, storage.ErrDiskFull) ||
		errors.Is(err, storage.ErrNoMemory) ||
		errors.Is(err, storage.ErrFewSlaves)
}

// checkAcceptsClients returns why this server or its leader would refuse a new memcached client, or why the leader would
// refuse its enqueues.
func (s *Server) checkAcceptsClients() error {
	if s.Accepts != nil {
		if err := s.Accepts(); err != nil {
			return err
		}
	}

	if s.Cluster != nil {
		return s.Cluster.LeaderAccepts()
	}
	return nil
}

// notReadyForRestart returns the reason why a rolling restart must not proceed past this node, or "".
func (s *Server) notReadyForRestart(ctx context.Context) string {
	if reason := s.notReadyForWorkers(); reason != "" {
		return reason
	}

	if s.Cluster != nil {
		if err := s.Cluster.CaughtUp(ctx); err != nil {
			return err.Error()
		}
	}
	return ""
}

// notReadyExcept returns why the server is not ready, or "" if it is. A store that refuses writes is a reason, unless
// tolerated returns true for its error.
func (s *Server) notReadyExcept(tolerated func(error) bool) string {
	if s.draining.Load() {
		return "shutdown"
	}

	backend := s.attached.Load()
	if backend == nil {
		return s.recoveryProgress()
	}

	if s.Cluster != nil {
		if err := s.Cluster.Stalled(); err != nil {
			return err.Error()
		}
	}

	if err := backend.Writable(); err != nil && !tolerated(err) {
		return s.unwritableReason(err)
	}
	return ""
}

// unwritableReason converts an error of Store.Writable into the reason why the server is not ready, or "" if it is.
func (s *Server) unwritableReason(err error) string {
	switch {
	case errors.Is(err, storage.ErrReadOnly) && s.Cluster != nil:
		// A follower's own store is read-only, but it can forward writes to a leader.
		if s.Cluster.HasLeader() {
			return ""
		}
		return "no leader"
	case errors.Is(err, storage.ErrDiskFull):
		return "disk full"
	case errors.Is(err, storage.ErrClosed):
		return "shutdown"
	default:
		return err.Error()
	}
}

// recoveryProgress returns the text that describes the progress of recovery. It is never empty.
func (s *Server) recoveryProgress() string {
	if s.Recovery != nil {
		if text := s.Recovery(); text != "" {
			return text
		}
	}
	return "recovery"
}
