package server

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/replication"
	"qserver/replication/pair"
	"qserver/storage"
	"qserver/storage/datadir"
)

// pairTimeout is how long a server waits for a partner's answer.
const pairTimeout = 2 * time.Second

// partners holds the pair.Partners of a data directory, and the state of their file.
type partners struct {
	// Only the start uses these.
	knowsPair bool // see pair.Self
	hasLeft   bool // the directory was copied or detached, and forgets its pair

	saved []byte // the file's content; guarded by replica.changeMu once role changes are possible

	mu    sync.Mutex
	known pair.Partners
}

// loadPartners reads the file of partners, and notices if the data directory has left its pair.
func (s *instance) loadPartners() error {
	if s.cluster != nil {
		return nil
	}

	p := &s.partners
	was, found, err := pair.ReadPartners(datadir.PartnersPath(s.dataDir))
	if err != nil {
		return err
	}
	if found {
		p.known, p.saved, p.knowsPair = was, was.Encode(), was.Master.IsOneServer()
	}

	_, port, _ := net.SplitHostPort(s.config.Admin)
	p.hasLeft = p.known.StartAt(pair.Home{Port: port, Path: s.dataDir, SID: s.config.SID})
	if p.hasLeft && was.Any() {
		s.log.Warn("this data directory was copied or detached, so it forgets its master and its slaves",
			"was_port", was.Home.Port, "was_path", was.Home.Path, "was_sid", strconv.Itoa(was.Home.SID))
	}
	return nil
}

// update calls change with the partners locked.
func (p *partners) update(change func(*pair.Partners)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change(&p.known)
}

// failoverEpoch implements storage.Options.FailoverEpoch.
func (p *partners) failoverEpoch() (number uint64) {
	p.update(func(known *pair.Partners) { number = known.FailoverEpoch(time.Now()) })
	return number
}

// notePartners adds the store's master and slaves to the partners.
func (s *instance) notePartners(store *storage.Store) {
	master := pair.Partner{Addresses: store.Master()}
	slaves := store.Retention().Slaves()

	if slave := s.replica.currentSlave(); slave != nil && slave.Address == master.Addresses {
		link := slave.Status()
		master.SID, master.Node = link.SID, link.Node
	}

	s.partners.update(func(known *pair.Partners) {
		if master.Addresses != noMaster {
			known.NoteMaster(master)
		}
		for _, slave := range slaves {
			if sid, err := strconv.Atoi(slave.Name); err == nil && slave.Addresses != "" {
				known.NoteSlave(pair.Partner{SID: sid, Node: slave.Node, Addresses: slave.Addresses})
			}
		}
	})
}

// savePartners writes the file if its content has changed. A server that has never replicated has no such file. A
// failure is left to the next call, because a server must work on a full disk.
func (s *instance) savePartners() {
	p := &s.partners
	var content []byte
	p.update(func(known *pair.Partners) {
		if p.saved != nil || known.Any() {
			content = known.Encode()
		}
	})

	if !bytes.Equal(content, p.saved) && datadir.WriteFile(datadir.PartnersPath(s.dataDir), content) == nil {
		p.saved = content
	}
}

// askPartners returns the answers that pair.Decide needs.
func (s *instance) askPartners(ctx context.Context, self pair.Self) []pair.Answer {
	var toAsk []pair.Partner
	s.partners.update(func(known *pair.Partners) { toAsk = known.ToAsk(self) })

	byPartner := make([][]pair.Answer, len(toAsk))
	var asking sync.WaitGroup
	for i, partner := range toAsk {
		asking.Go(func() { byPartner[i], _ = s.askPartner(ctx, partner, self.History) })
	}
	asking.Wait()

	answers := slices.Concat(byPartner...)
	s.partners.update(func(known *pair.Partners) { known.NoteAnswers(self, answers) })
	return answers
}

// askPartner tries all of a partner's addresses at once. It returns its answer at the best address that has one. With an
// error, it returns the answers of any other servers there.
func (s *instance) askPartner(ctx context.Context, partner pair.Partner, history string) ([]pair.Answer, error) {
	ctx, cancel := context.WithTimeout(ctx, pairTimeout)
	defer cancel()

	type result struct {
		pair.Answer
		err error
	}
	var results []chan result
	for address := range strings.SplitSeq(partner.Addresses, ",") {
		done := make(chan result, 1)
		results = append(results, done)
		go func() {
			status, err := s.fetchPairStatus(ctx, address)
			done <- result{pair.Answer{Status: status, Address: address, Asked: partner}, err}
		}()
	}

	var others []pair.Answer
	var errs []error
	for _, done := range results {
		got := <-done
		if got.err == nil && got.IsPartner(history) {
			return []pair.Answer{got.Answer}, nil
		}
		if got.err == nil {
			others = append(others, got.Answer)
		}
		errs = append(errs, cmp.Or(got.err, fmt.Errorf("another server responds at %s", got.Address)))
	}
	return others, errors.Join(errs...)
}

// fetchPairStatus requests the status of the server at address.
func (s *instance) fetchPairStatus(ctx context.Context, address string) (pair.Status, error) {
	if _, _, err := net.SplitHostPort(address); err != nil { // a former cluster node has no master's address
		return pair.Status{}, err
	}

	var peer struct {
		remote.PeerStatus
		Epochs []apitypes.Epoch `json:"epochs"`
		Master struct {
			SID     int               `json:"sid"`
			State   replication.State `json:"state"`
			Refused struct {
				Code string `json:"code"`
			} `json:"refused"`
		} `json:"master"`
		Slaves []struct {
			SID   int               `json:"sid,string"`
			State replication.State `json:"state"`
		} `json:"slaves"`
	}
	if err := remote.Ask(ctx, s.peerClient(address), http.MethodGet, replication.StatusPath, nil, &peer); err != nil {
		return pair.Status{}, err
	}

	status := pair.Status{
		SID: peer.SID, Node: peer.Node, History: peer.History, Epoch: pair.Epoch{Number: peer.Epoch}, LSN: peer.LSN,
		IsMaster:  peer.Role == "master",
		Master:    linkOf(peer.Master.State, peer.Master.Refused.Code),
		MasterSID: peer.Master.SID,
		Slaves:    make(map[int]pair.Link),
	}
	if count := len(peer.Epochs); count > 0 {
		status.Epoch.Nonce, _ = strconv.ParseUint(peer.Epochs[count-1].Nonce, 16, 64)
	}
	for _, slave := range peer.Slaves {
		status.Slaves[slave.SID] = linkOf(slave.State, "")
	}
	return status, nil
}

// pairSelf returns this server's own status. During a switchover, it counts as a master until that has ended.
func (s *instance) pairSelf(store *storage.Store) pair.Self {
	identity := replication.IdentityOf(store)
	self := pair.Self{
		SID: s.config.SID, Node: identity.Node, History: identity.History, LSN: identity.Position.LSN,
		Epoch:       pair.Epoch{Number: identity.Epoch},
		IsMaster:    true,
		Slaves:      make(map[int]pair.Link),
		MayTakeOver: s.config.MasterAddress() == noMaster && identity.Epoch != s.replica.unfinishedEpoch.Load(),
	}
	if epochs := store.Epochs(); len(epochs) > 0 {
		self.Epoch.Nonce = epochs[len(epochs)-1].Nonce
	}

	if slave := s.replica.reportedSlave(); slave != nil {
		link := slave.Status()
		refusal := cmp.Or(link.Refused, new(replication.Refused))
		self.IsMaster, self.Master, self.MasterSID = false, linkOf(link.State, refusal.Code.String()), link.SID
	}
	for _, slave := range s.replica.master.Slaves() {
		if sid, err := strconv.Atoi(slave.Name); err == nil {
			self.Slaves[sid] = linkOf(slave.State, slave.ErrorCode.String())
		}
	}
	return self
}

// linkOf returns the link of a slave with this state. refusal names the code with which it was last refused, if any.
func linkOf(state replication.State, refusal string) pair.Link {
	switch state {
	case replication.StateFollowing:
		return pair.Streaming
	case replication.StateSnapshot:
		return pair.Copying
	}

	switch refusal {
	case replication.CodeDiverged.String(), replication.CodeAhead.String(), replication.CodeHistory.String():
		return pair.Refused
	}
	return pair.Down
}
