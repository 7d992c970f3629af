// Package pair decides which server of a master/slave pair is the master. A server asks the partners that
// [Partners.ToAsk] names for their status, passes the answers to the pure function [Decide], and does what that returns.
//
//  1. Of two masters, the one with the lower epoch becomes the slave. A failover begins the highest epoch
//     ([Partners.FailoverEpoch]), so the latest promotion wins.
//  2. Of two servers that follow each other, the one without -mhost takes over once it has all the other's records.
//  3. A copy of a data directory forgets its partners ([Partners.StartAt]).
//  4. A pair that has no master, two masters, or records that only the slave has, has a [Fault].
//
// Only an answer changes the role of a running server. Silence does not, because without a third server it cannot be
// told from a failure. A server never orders another to step down, or a copy of a slave could stop production. Nor does
// it refuse to start: its supervisor would retry until the master restarts, and it would then take over with old data.
package pair

import (
	"cmp"
	"maps"
	"slices"
)

// Status is what a server says about itself.
type Status struct {
	SID      int
	Node     string // identifies its data directory, and any copy of that; "" while it is starting
	History  string // the same on a master and all its slaves
	Epoch    Epoch
	LSN      uint64
	IsMaster bool

	Master    Link         // of a slave
	MasterSID int          // 0 until its master has accepted it
	Slaves    map[int]Link // by SID
}

// Epoch identifies the period in which one master has written the log.
type Epoch struct{ Number, Nonce uint64 }

// compare orders epochs by number. The random nonce breaks a tie, so that both servers reach the same result.
func (e Epoch) compare(other Epoch) int {
	return cmp.Or(cmp.Compare(e.Number, other.Number), cmp.Compare(e.Nonce, other.Nonce))
}

// Link is the state of the connection between a slave and its master.
type Link int

// The states of a Link.
const (
	Down      Link = iota
	Copying        // the slave receives a snapshot
	Streaming      // the slave receives records, so its master has all that it has
	Refused        // the slave has records that its master lacks
)

func (l Link) isConnected() bool { return l == Copying || l == Streaming }

// Self is what the server that decides knows about itself.
type Self struct {
	Status

	// IsStarting says that this server was a slave, and is starting without a master in its flags or its role file.
	IsStarting bool
	// KnowsPair says that its directory had a record of its master, which is no cluster. One from release 2.0 has none.
	KnowsPair bool
	// MayTakeOver says that it has no -mhost, and is not waiting for the outcome of a switchover.
	MayTakeOver bool
}

// Answer is the status of whichever server has responded at a partner's address.
type Answer struct {
	Status
	Address string
	Asked   Partner
}

// IsPartner reports whether the answer comes from the server that was asked, which has the given history.
func (a *Answer) IsPartner(history string) bool {
	return a.History == history && a.Node == a.Asked.Node
}

// Decision says what a server must do, and what is wrong with its pair.
type Decision struct {
	Action  Action
	Fault   Fault
	Address string // of the partner that the action or the fault concerns, if that has answered
	SID     int    // of the slave that has Stranded records, on its master
}

// Action is a change of role.
type Action int

// The actions.
const (
	Stay     Action = iota // keep the role: a master or a slave
	Follow                 // become a slave of Decision.Address
	TakeOver               // become the master of the pair
	Leave                  // become a master, and forget the pair: this is a copy of a slave, or was detached
	AskAgain               // the master has a slave with this -sid: Leave, unless that connection turns out to be dead
)

// Fault is a state of a pair that only an operator can end.
type Fault int

// The faults.
const (
	None       Fault = iota
	NoMaster         // the two servers follow each other
	TwoMasters       // the other server accepts jobs too
	Stranded         // the slave has records that the master lacks
)

// Decide returns what a server must do, given the answers that its partners have just sent.
func Decide(self Self, answers []Answer) Decision {
	// A shared name may lead to this server itself. Its Node is not enough to tell, since a slave may begin as a copy.
	answers = slices.DeleteFunc(slices.Clone(answers), func(a Answer) bool { return a.Node == self.Node && a.SID == self.SID })

	switch {
	case self.IsMaster:
		return cmp.Or(yieldToLatest(self, answers), faultOfMaster(self, answers))
	case self.IsStarting:
		slaves := slices.DeleteFunc(slices.Clone(answers), func(a Answer) bool { return a.Asked.IsMaster })
		return cmp.Or(yieldToLatest(self, slaves), startWithoutMaster(self, answers))
	}

	for _, master := range answers {
		if master.Asked.IsMaster && master.Node != "" {
			return watchMaster(self, master)
		}
	}
	return Decision{}
}

// yieldToLatest follows the master with the highest epoch, unless that is this server.
func yieldToLatest(self Self, answers []Answer) (decision Decision) {
	latest := self.Epoch
	for _, a := range answers {
		if a.IsMaster && a.IsPartner(self.History) && a.Epoch.compare(latest) > 0 {
			latest = a.Epoch
			decision = Decision{Action: Follow, Address: a.Address}
		}
	}
	return decision
}

// faultOfMaster returns the fault of a master that remains one.
func faultOfMaster(self Self, answers []Answer) Decision {
	for _, a := range answers {
		// A partner that has lost its data is a new server. Only its address and its -sid give it away.
		isUnreached := a.Asked.Node == "" && a.History == self.History
		if a.IsMaster && a.Node != "" && (a.IsPartner(self.History) || isUnreached || a.SID == a.Asked.SID) {
			return Decision{Fault: TwoMasters, Address: a.Address}
		}
	}

	for _, sid := range slices.Sorted(maps.Keys(self.Slaves)) {
		if self.Slaves[sid] == Refused {
			return Decision{Fault: Stranded, SID: sid}
		}
	}
	return Decision{}
}

// startWithoutMaster decides for a slave that has restarted without -mhost. That is a failover, unless its master is
// running and has, or will have, more records for it. The master may be any of a cluster's nodes.
func startWithoutMaster(self Self, answers []Answer) Decision {
	decision := Decision{Action: TakeOver}
	for _, master := range answers {
		// In a chain, the master is itself a slave. After an interrupted switchover, it is this server's.
		followsAnother := master.Master == Streaming && master.MasterSID != self.SID
		hasMore := master.History == self.History && (master.IsMaster || followsAnother || master.LSN > self.LSN)
		isRecovering := master.Node == "" && self.KnowsPair
		if !master.Asked.IsMaster || !hasMore && !isRecovering {
			continue
		}

		link, isListed := master.Slaves[self.SID]
		switch {
		case link == Streaming:
			return Decision{Action: AskAgain, Address: master.Address}
		case isListed || self.KnowsPair:
			decision = Decision{Action: Stay, Address: master.Address}
		case decision.Action == TakeOver:
			decision = Decision{Action: Leave, Address: master.Address}
		}
	}
	return decision
}

// watchMaster decides for a running slave.
func watchMaster(self Self, master Answer) Decision {
	// Each server must confirm the other's view, because a third one may have the same -sid.
	asSlave := self.Slaves[master.SID]
	isAccepted := asSlave == Streaming && master.Master == Streaming && master.MasterSID == self.SID
	isRefused := asSlave == Refused && master.Master == Refused

	switch {
	case master.IsMaster && self.Master == Refused:
		return Decision{Fault: Stranded, Address: master.Address}
	case master.IsMaster:
		return Decision{}
	case isAccepted && self.MayTakeOver:
		return Decision{Action: TakeOver, Address: master.Address}
	case isAccepted || isRefused:
		return Decision{Fault: NoMaster, Address: master.Address}
	}
	return Decision{}
}
