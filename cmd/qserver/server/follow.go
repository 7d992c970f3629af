package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/internal/value"
	"qserver/replication"
	"qserver/storage"
)

// switchoverLag is the lag, in records, to which a slave must catch up before a switchover stops writes.
const switchoverLag = 1000

// serveFollow handles the HTTP request of qserver follow.
func (s *instance) serveFollow(
	ctx context.Context, store *storage.Store, r *http.Request,
) (replication.RoleAnswer, error) {
	query := r.URL.Query()

	var master string
	parseMaster := config.Address(&master)
	if err := parseMaster(query.Get("master")); err != nil {
		return replication.RoleAnswer{}, refusal(http.StatusBadRequest, "master=%s: %v", query.Get("master"), err)
	}

	timeout := replication.SwitchoverTimeout
	if text := query.Get("timeout"); text != "" {
		parseTimeout := value.Duration(&timeout, time.Millisecond, time.Minute)
		if err := parseTimeout(text); err != nil {
			return replication.RoleAnswer{}, refusal(http.StatusBadRequest, "timeout=%s: %v", text, err)
		}
	}

	return s.follow(ctx, store, master, timeout)
}

// fetchPeerStatus requests the replication status of the server at address.
func (s *instance) fetchPeerStatus(ctx context.Context, address string) (status remote.PeerStatus, err error) {
	client := s.peerClient(address)
	err = remote.Ask(ctx, client, http.MethodGet, "/api/v1/replication", nil, &status)
	return status, err
}

// follow handles qserver follow: it makes this server a slave of the one at address, which must be a replica of the
// same data. A slave just changes its master. A master swaps roles with that server, which must be its slave; timeout
// then limits each wait for that slave to catch up. The caller holds replica.changeMu.
func (s *instance) follow(
	ctx context.Context, store *storage.Store, address string, timeout time.Duration,
) (replication.RoleAnswer, error) {
	result := replication.RoleAnswer{Role: "slave", Master: address}
	self := replication.IdentityOf(store)
	result.Was = store.Master() // "" if this server is a master
	result.LSN = self.Position.LSN
	result.Epoch = self.Epoch

	alreadyFollows := result.Was == address
	if alreadyFollows {
		return result, cmp.Or(s.checkSwitchoverFinished(ctx, address, self.Epoch), s.checkNotRefused())
	}

	peer, err := s.checkCanFollow(ctx, self, address)
	if err != nil {
		return result, err
	}

	isSlave := result.Was != ""
	if isSlave {
		err = s.switchMaster(store, result.Was, address)
	} else {
		err = s.swapRoles(ctx, store, &peer, timeout, &result)
	}

	result.Changed = err == nil
	return result, err
}

// checkNotRefused returns an error if this slave's master refuses its data. Other refusals may be over already.
func (s *instance) checkNotRefused() error {
	slave := s.replica.currentSlave()
	if slave == nil {
		return nil
	}

	link := slave.Status()
	refused := link.Refused
	if refused == nil || refused.Code != replication.CodeDiverged && refused.Code != replication.CodeHistory {
		return nil
	}
	return refusal(http.StatusConflict, "this server does not follow %s: %s", link.Address, link.Error)
}

// checkSwitchoverFinished returns an error if an interrupted switchover may have left this slave and the server at
// address without a master. Repeating that switchover must not report success. epoch is this server's.
func (s *instance) checkSwitchoverFinished(ctx context.Context, address string, epoch uint64) error {
	var peer struct {
		Epoch  uint64 `json:"epoch"`
		Master struct {
			SID int `json:"sid"`
		} `json:"master"` // 0 on a master, and until a slave has reached its master
	}
	err := remote.Ask(ctx, s.peerClient(address), http.MethodGet, replication.StatusPath, nil, &peer)

	// The advice names the former slave, because it may still get the request to promote it, or restart as the master.
	followsThisServer := err == nil && peer.Master.SID != 0 && peer.Master.SID == s.config.SID
	if followsThisServer {
		return refusal(http.StatusConflict, "there is no master, because this server and %s follow each other:"+
			" run qserver promote -force on the one that was the slave before the switchover", address)
	}

	wasPromoted := err == nil && peer.Epoch > epoch
	if epoch == s.replica.unfinishedEpoch.Load() && !wasPromoted {
		return fmt.Errorf("%w: %s is not known to have been promoted. %s",
			unknownOutcome(http.StatusBadGateway), address, switchoverAdvice(address))
	}
	return nil
}

// switchoverAdvice says how to finish or abandon a switchover to the server at address, if its outcome is unknown.
func switchoverAdvice(address string) string {
	return fmt.Sprintf("This server is now its slave, and accepts no writes."+
		" When %s is reachable, run qserver promote -force on it unless either server accepts writes."+
		" Or stop it, and run that command on this server", address)
}

// checkCanFollow verifies that this server can become a slave of the one at address, and returns that one's status.
func (s *instance) checkCanFollow(
	ctx context.Context, self replication.Identity, address string,
) (peer remote.PeerStatus, err error) {
	if s.config.SID == 0 {
		return peer, refusal(http.StatusConflict, "this server needs -sid to become a slave")
	}

	peer, err = s.fetchPeerStatus(ctx, address)
	if err != nil {
		return peer, refusal(http.StatusBadGateway, "%v", err)
	}

	switch {
	case peer.Node == self.Node:
		return peer, refusal(http.StatusConflict, "%s is this server itself", address)
	case peer.History != self.History:
		return peer, refusal(http.StatusConflict,
			"%s has an unrelated history: neither server is a replica of the other", address)
	}
	return peer, nil
}

// switchMaster makes a slave follow a different master. The caller holds replica.changeMu.
func (s *instance) switchMaster(store *storage.Store, oldMaster, address string) error {
	if err := s.changeRoleFile(oldMaster, address); err != nil {
		if errors.Is(err, errExiting) {
			return err
		}
		return refusal(http.StatusInternalServerError, "%v", err)
	}

	s.stopFollowing()
	if err := store.SwitchMaster(address); err != nil { // the store has switched nevertheless, and so has the role file
		s.log.Warn("the new master's address was not saved in the tree", "error", err)
	}

	if !s.reopenIfSnapshotReady() {
		s.startFollowing(address)
	}

	s.log.Warn("this slave now follows a different master", "master", address, "was_slave_of", oldMaster)
	return nil
}

// swapRoles makes this master a slave of peer, the server at result.Master, and sets result.LSN and result.Epoch.
func (s *instance) swapRoles(
	ctx context.Context,
	store *storage.Store,
	peer *remote.PeerStatus,
	timeout time.Duration,
	result *replication.RoleAnswer,
) error {
	address := result.Master
	if peer.Role != "slave" {
		return refusal(http.StatusConflict, "%s is already a master: stop this server and start it as a slave;"+
			" if it has divergent records, run qserver rejoin first", address)
	}

	if err := s.transferMasterRole(ctx, store, address, peer, timeout, result); err != nil {
		return err
	}

	s.startFollowing(address)
	s.log.Warn("switchover complete: this server is now a slave", "master", address, "lsn", result.LSN)
	return nil
}

// transferMasterRole transfers the master role to the slave at address, and sets result.LSN and result.Epoch. It waits
// until the slave has nearly caught up, stops writes, waits for the remaining records, saves its own new role, and
// promotes the slave. timeout applies to each wait. The caller holds replica.changeMu.
//
// If a step fails, this server remains the master, or exits if it cannot. The exception is when it cannot find out
// whether the slave was promoted. It then becomes a slave, because there must never be two masters.
func (s *instance) transferMasterRole(
	ctx context.Context,
	store *storage.Store,
	address string,
	peer *remote.PeerStatus,
	timeout time.Duration,
	result *replication.RoleAnswer,
) error {
	slaveName := fmt.Sprint(peer.SID)
	lsn := store.SyncedLSN()
	nearlyCaughtUp := lsn - min(lsn, switchoverLag)
	if err := s.waitForSlave(ctx, slaveName, nearlyCaughtUp, timeout); err != nil {
		return fmt.Errorf("%w; this server remains the master", err)
	}

	writesStoppedAt := time.Now()
	if err := store.StepDown(address); err != nil {
		return s.resumeAsMaster(store, fmt.Errorf("stop writes: %w", err))
	}
	result.LSN = store.Position().LSN

	if err := s.waitForSlave(ctx, slaveName, result.LSN, timeout); err != nil {
		return s.resumeAsMaster(store, err)
	}

	// If this server crashes from here on, it restarts as a slave.
	if err := s.changeRoleFile(noMaster, address); err != nil {
		return s.resumeAsMaster(store, err)
	}
	if err := ctx.Err(); err != nil { // the last chance to cancel
		return s.undoSwitchover(store, err)
	}

	promoteCtx := context.WithoutCancel(ctx) // canceling the request would leave its outcome unknown
	promoteTimeout := max(timeout, replication.SwitchoverTimeout)
	var err error
	result.Epoch, err = s.promotePeer(promoteCtx, store, address, promoteTimeout)
	if err != nil {
		return err
	}

	s.log.Info("the slave was promoted",
		"master", address, "lsn", result.LSN, "seconds_without_writes", time.Since(writesStoppedAt).Seconds())
	return nil
}

// promotePeer asks the slave at address to become the master, and returns the number of the epoch that its promotion
// begins. This server must already have stopped accepting writes.
//
// After a failure, this server resumes as master only if the request was never sent, or was refused. A request without
// a response may still take effect, even after the peer has reported that it is a slave, and there would be two
// masters.
func (s *instance) promotePeer(
	ctx context.Context, store *storage.Store, address string, timeout time.Duration,
) (epoch uint64, err error) {
	requestCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	ownEpoch := replication.IdentityOf(store).Epoch
	epoch, connected, promoteErr := s.requestPromotion(requestCtx, address)
	if promoteErr == nil {
		return epoch, nil
	}

	notPromoted := refusal(http.StatusBadGateway, "%s has all records but was not promoted: %v", address, promoteErr)
	if !connected || saysItRemainsSlave(promoteErr) {
		return 0, s.undoSwitchover(store, notPromoted)
	}

	// The peer may have been promoted despite the error, so ask for its role. Only a new epoch proves a promotion: a
	// peer that is exiting, or runs 1.6, also calls itself a master when its promotion has failed halfway.
	peer, statusErr := s.fetchPeerStatus(ctx, address)
	roleKnown := statusErr == nil
	if roleKnown && peer.Role == "master" && peer.Epoch > ownEpoch {
		return peer.Epoch, nil
	}

	if roleKnown && peer.Role == "slave" && isFinalRefusal(promoteErr) {
		return 0, s.undoSwitchover(store, notPromoted)
	}

	s.replica.unfinishedEpoch.Store(ownEpoch)
	s.startFollowing(address) // as it would after a restart
	return 0, fmt.Errorf("%w: %s has all records, but may or may not have been promoted: %v. %s",
		unknownOutcome(http.StatusBadGateway), address, promoteErr, switchoverAdvice(address))
}

// saysItRemainsSlave reports whether err is the response with which a server declines a promotion and stays a slave.
// Asking for its role as well could fail, because it may be reopening its data.
func saysItRemainsSlave(err error) bool { return remote.RefusedAs(err, apitypes.CodeNotPromoted) }

// isFinalRefusal reports whether err, the result of asking a server for a promotion, shows that neither this request
// nor a restart will make it a master.
func isFinalRefusal(err error) bool {
	refused, ok := errors.AsType[*remote.RefusedError](err)
	return ok && refused.Applied == apitypes.AppliedNo
}

// requestPromotion sends a forced promotion to the server at address. Even with an error, it reports whether a
// connection was ever made. Without one, the request cannot have reached that server.
func (s *instance) requestPromotion(ctx context.Context, address string) (epoch uint64, connected bool, err error) {
	client := s.peerClient(address)
	dialed := false
	client.Connect = func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := s.dialer.Dial(ctx, address)
		if err == nil {
			dialed = true
		}
		return conn, err
	}

	var response replication.RoleAnswer
	err = remote.Ask(ctx, client, http.MethodPost, replication.PromotePath+"?force=true", nil, &response)
	return response.Epoch, dialed, err
}

// undoSwitchover makes this server the master again after it has saved the role of a slave. cause is why the
// switchover has failed. It returns the error to respond with.
func (s *instance) undoSwitchover(store *storage.Store, cause error) error {
	cause = s.restoreRoleFile(noMaster, cause)
	return s.resumeAsMaster(store, cause)
}

// resumeAsMaster accepts writes again after StepDown, unless the server is exiting. The role file must be a master's.
// cause is why the switchover has failed. It returns the error to respond with.
func (s *instance) resumeAsMaster(store *storage.Store, cause error) error {
	if errors.Is(cause, errExiting) {
		return cause
	}

	if _, err := s.promoteStore(store, true /* isSwitchover */); err != nil {
		return s.exitToRestart(asMaster, fmt.Errorf("%w; resume writes: %w", cause, err))
	}
	return refusal(httpStatusOf(cause), "%v; this server remains the master", cause)
}

// waitForSlave waits until a slave has all records up to lsn on disk. name is the slave's -sid. It fails at once if
// that slave is not connected.
func (s *instance) waitForSlave(ctx context.Context, name string, lsn uint64, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	for {
		// durable has the last LSN on each connected slave's disk, and changed signals when to look again.
		durable, changed := s.replica.master.Acked()
		slaveLSN, connected := durable[name]
		switch {
		case !connected:
			return refusal(http.StatusConflict, "the slave with -sid %s is not currently following this server", name)
		case slaveLSN >= lsn:
			return nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
				return refusal(http.StatusServiceUnavailable,
					"switchover canceled: this server is shutting down, or the client disconnected")
			}
			return refusal(http.StatusGatewayTimeout,
				"the slave with -sid %s is %d records behind after %v", name, lsn-slaveLSN, timeout)
		}
	}
}
