package server

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"qserver/access"
	"qserver/internal/apitypes"
	"qserver/jobs/jobinfo"
	"qserver/jobs/joblog"
	"qserver/storage/datadir"
)

const (
	maxJobSearches = 2 // each holds results of every node in memory
	jobSearchWait  = 15 * time.Second
)

// newJobLog returns the job log, not yet started, or nil without -job-log.
func (s *Server) newJobLog() *joblog.Log {
	dir := filepath.Join(s.dataDir, datadir.JobLogName)
	if s.config.JobLog > 0 {
		return joblog.New(joblog.Options{
			Dir:    dir,
			Size:   s.config.JobLog,
			Age:    s.config.JobLogAge,
			Masker: jobinfo.NewMasker(s.config.JobLogMask),
			Room:   s.jobLogSpace,
			Log:    s.log,
		})
	}

	_, err := os.Stat(dir)
	hasOldLog := err == nil
	if hasOldLog && s.config.JobLogAge > 0 {
		s.log.Warn("the job log is off, so -job-log-age does not remove its old entries", "advice", "delete "+dir)
	}
	return nil
}

// jobLogSpace returns how many bytes of the free disk space the job log may use, which can be negative, or 0 if the
// free space is unknown. It leaves the store its reserves, and space for a checkpoint and two segments, but at most
// half of the disk. The job log thus stops well before enqueues do.
func (s *Server) jobLogSpace() int64 {
	free, total, err := datadir.Space(s.dataDir)
	if err != nil {
		return 0
	}

	const storeReserves = 256 << 20
	checkpointBytes := 2 * s.config.Memory
	storeBytes := storeReserves + checkpointBytes + 2*s.config.SegmentBytes
	return free - min(storeBytes, total/2)
}

// closeJobLog closes the job log, if there is one. The disk may hang, so it waits at most a second, and less if the
// server has failed.
func (s *Server) closeJobLog(failed bool) {
	if s.jobLog == nil {
		return
	}

	timeout := time.Second
	if failed {
		timeout = abandonTimeout / 2
	}

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	s.jobLog.Close(ctx)
}

// searchJobLogs searches this server's job log and, in a cluster, those of the other nodes. A master and its slaves do
// not search each other's logs, so there the result notes that it may be incomplete.
func (s *instance) searchJobLogs(ctx context.Context, query joblog.Query) (apitypes.JobHistory, error) {
	if err := s.acquireJobSearch(ctx); err != nil {
		return apitypes.JobHistory{}, err
	}
	defer s.releaseJobSearch()

	found, err := joblog.Search(ctx, s.jobLogNodes(), query)

	searchedAlone := s.cluster == nil && s.jobLog != nil
	if searchedAlone && s.usesReplication() {
		found.Coverage = append(found.Coverage, apitypes.Coverage{
			Node:  apitypes.OtherServers,
			Error: "a search covers only this server; repeat it on any other that is or was the master",
		})
	}
	return found, err
}

// acquireJobSearch takes one of the slots that limit the number of concurrent searches.
func (s *instance) acquireJobSearch(ctx context.Context) error {
	select {
	case s.jobSearches <- struct{}{}:
		return nil
	case <-time.After(jobSearchWait):
		return errors.New("too many searches of the job log are running; try again later")
	case <-ctx.Done():
		return ctx.Err()
	}
}

// releaseJobSearch frees the slot that acquireJobSearch took.
func (s *instance) releaseJobSearch() {
	<-s.jobSearches
}

// jobLogNodes lists the job logs to search, beginning with this server's.
func (s *instance) jobLogNodes() []joblog.Node {
	nodes := []joblog.Node{{Scan: s.jobLog.Scan}}
	if s.cluster != nil {
		nodes[0].Name = s.cluster.Address
		nodes = append(nodes, s.cluster.OtherJobLogs()...)
	}
	return nodes
}

// usesReplication reports whether this server has a -sid or any replicas.
func (s *instance) usesReplication() bool { return s.config.SID > 0 || len(s.replicas()) > 0 }

// scanJobLogForPeer scans this node's job log for another cluster node, which has authenticated the user. It takes
// the user's permissions from this node's accounts, which may be newer.
func (s *Server) scanJobLogForPeer(ctx context.Context, request joblog.Request) (joblog.Result, error) {
	// access.Secret is the user name of clients that authenticate with the server's secret instead of an account.
	needsAccount := request.User != access.Secret
	if accounts := s.credentials.accounts; accounts != nil && needsAccount {
		user, ok := accounts.User(request.User)
		if !ok {
			return joblog.Result{}, errors.New("the user is not in its -auth-file")
		}
		request.Permissions = user.Permissions.String()
	}

	return s.jobLog.Scan(ctx, request)
}
