package server

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/wording"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/replication"
	"qserver/replication/pair"
)

// rivalTimeout is how long a master reports another master after that one's last notice.
const rivalTimeout = 3 * (pairInterval + pairTimeout)

// pairFaults is what a server knows to be wrong with its pair.
type pairFaults struct {
	mu               sync.Mutex
	latest, previous pair.Decision // of the last two rounds
	rival            string        // the host of the last master that has sent a notice
	rivalHeard       time.Time
}

// notePairFault records the fault of a round's decision. If that is another master, it sends that one a notice: it
// would have yielded if it could reach this server.
func (s *instance) notePairFault(ctx context.Context, decision pair.Decision) {
	f := &s.pairFaults
	f.mu.Lock()
	f.previous, f.latest = f.latest, decision
	f.mu.Unlock()

	if s.lastingFault().Fault == pair.TwoMasters {
		ctx, cancel := context.WithTimeout(ctx, pairTimeout)
		defer cancel()
		_ = remote.Ask(ctx, s.peerClient(decision.Address), http.MethodPost, replication.RivalPath, nil, new(any)) // 2.0 lacks it
	}
}

// serveRival records the notice of another master. It only makes this server report a problem, and changes no role.
func (s *instance) serveRival(w http.ResponseWriter, r *http.Request) {
	if !httpjson.AllowMethods(w, r, http.MethodPost) {
		return
	}

	f := &s.pairFaults
	f.mu.Lock()
	f.rival, _, _ = net.SplitHostPort(r.RemoteAddr)
	f.rivalHeard = time.Now()
	f.mu.Unlock()

	httpjson.Write(w, http.StatusOK, struct{}{})
}

// lastingFault returns the decision of the last two rounds, if they agree. One round's fault may be a step of a failover.
func (s *instance) lastingFault() pair.Decision {
	f := &s.pairFaults
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.latest != f.previous {
		return pair.Decision{}
	}
	return f.latest
}

// pairProblem returns the problem of this server's pair, which has no cause if nothing is wrong.
func (s *instance) pairProblem() apitypes.Problem {
	decision := s.lastingFault()

	f := &s.pairFaults
	f.mu.Lock()
	rival, hasRival := f.rival, time.Since(f.rivalHeard) < rivalTimeout
	f.mu.Unlock()
	if hasRival && decision.Fault != pair.TwoMasters && s.cluster == nil && s.replica.reportedSlave() == nil {
		decision = pair.Decision{Fault: pair.TwoMasters, Address: "a server on " + rival}
	}

	problem := apitypes.Problem{Kind: apitypes.ProblemPair, Level: apitypes.LevelStop, Server: decision.Address}
	switch decision.Fault {
	case pair.NoMaster:
		problem.Cause = apitypes.CauseNoMaster
		problem.Text = fmt.Sprintf("%s, because this server and %s follow each other", wording.NoMaster, decision.Address)
		problem.Advice = "restart one of them without -mhost, or run qserver promote -force on it"
	case pair.TwoMasters:
		problem.Cause = apitypes.CauseTwoMasters
		problem.Text = fmt.Sprintf("there are two masters, because %s accepts jobs too", decision.Address)
		problem.Advice = "stop one of them, and see docs/alerts.md#qserverpairbroken"
	case pair.Stranded:
		problem.Cause, problem.Level = apitypes.CauseStranded, apitypes.LevelWarn
		problem.Text = fmt.Sprintf("this server may have jobs that its master %s lacks", decision.Address)
		problem.Advice = "keep the slave's data, and see docs/alerts.md#qserverpairbroken"
		if decision.Address == "" {
			problem.Server = fmt.Sprint(decision.SID)
			problem.Text = fmt.Sprintf("slave %d may have jobs that this master lacks", decision.SID)
		}
	}
	return problem
}
