package replication

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

// A slave can move: between the nodes of a cluster, or from an old master to the new one. The server that it has left
// forgets it (Retention.ForgetMoved), so only the last one retains the log for it. After an outage, the slave must
// therefore find that server again.

// resumeHeader makes the master respond with CodeNotReady where it would replace the slave's data with a snapshot.
const resumeHeader = "Qserver-Resume-Only"

const (
	movedInterval  = 2 * time.Second // between two searches for moved slaves
	maxStatusBytes = 1 << 20
)

// mayResumeElsewhere reports whether the slave should try its other addresses before it takes a snapshot from the
// current one. It tries them in turn, so it has done that once it is back at one that was not ready.
func (s *Slave) mayResumeElsewhere() bool {
	hasOtherAddresses := strings.Contains(s.Address, ",")
	return hasOtherAddresses && !slices.Contains(s.notReady, s.address())
}

// noteReadiness remembers the current address if err, the result of a handshake, says that its server is not ready. A
// successful handshake clears that list. It tells the slave when it has tried every address, and must accept a
// snapshot.
func (s *Slave) noteReadiness(err error) {
	if err == nil {
		s.notReady = nil
		return
	}

	refusal, refused := errors.AsType[*Refused](err)
	notReady := refused && refusal.Code == CodeNotReady
	if notReady && s.mayResumeElsewhere() {
		s.notReady = append(s.notReady, s.address())
	}
}

// watchMovedSlaves makes the store forget those of its own slaves that now follow its master directly. It works in the
// background until stop is called.
func (s *Slave) watchMovedSlaves(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-time.After(movedInterval):
				s.Store.Retention().ForgetMoved(func() []string { return s.slavesOfMaster(ctx) })
			}
		}
	})

	return func() {
		cancel()
		watching.Wait()
	}
}

// slavesOfMaster asks this slave's master which slaves are connected to it, so that this server can stop retaining its
// log for those that have moved there. It returns their server IDs (-sid), or nil on any failure.
func (s *Slave) slavesOfMaster(ctx context.Context) (names []string) {
	master := s.Status()
	if master.State != StateFollowing {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()

	client := s.client(master.Address)
	code, body, err := client.Ask(ctx, http.MethodGet, StatusPath, nil, maxStatusBytes)
	if err != nil || code != http.StatusOK {
		return nil
	}

	var status replicationJSON
	if err := json.Unmarshal(body, &status); err != nil {
		return nil
	}

	for _, slave := range status.Slaves {
		if slave.State == StateFollowing || slave.State == StateSnapshot {
			names = append(names, slave.Name)
		}
	}
	return names
}
