package pair

import (
	"slices"
	"strings"
	"time"
)

// Partners is what a data directory remembers of its pair. Unlike the list of slaves for which the log is kept, it
// includes the former master, and slaves that have fallen too far behind. Losing it loses no job.
type Partners struct {
	Home         Home      `json:"home"`
	HighestEpoch uint64    `json:"highest_epoch"`   // of any answer
	Master       Partner   `json:"master,omitzero"` // the one that it follows, or has followed last
	Slaves       []Partner `json:"slaves,omitempty"`
}

// Home says how a data directory is served. It omits the host, which changes at each start of a container.
type Home struct {
	Port string `json:"admin_port"`
	Path string `json:"path"`
	SID  int    `json:"sid"`
}

// Partner is a server that this one has replicated with.
type Partner struct {
	SID       int    `json:"sid"`
	Node      string `json:"node"`      // tells it from a later server at its address; "" for a master that was never reached
	Addresses string `json:"addresses"` // of its HTTP port, separated by commas, best first
	IsMaster  bool   `json:"-"`         // ToAsk has taken it from Partners.Master
}

// IsOneServer reports whether a master has exactly one address. A list names a cluster, which is nobody's partner,
// because its epochs say nothing about a promotion of its slave.
func (p Partner) IsOneServer() bool { return p.Addresses != "" && !strings.Contains(p.Addresses, ",") }

// StartAt records where the directory is served now. If that is another port, and also another path or another -sid,
// the directory was copied or detached. It then forgets its pair, so that it can never affect it.
func (p *Partners) StartAt(home Home) (hasLeft bool) {
	was := p.Home
	p.Home = home

	hasOtherPort := was.Port != home.Port || home.Port == "0"
	hasLeft = was != Home{} && hasOtherPort && (was.Path != home.Path || was.SID != home.SID)
	if hasLeft {
		p.Forget()
	}
	return hasLeft
}

// Any reports whether there is a partner.
func (p *Partners) Any() bool { return p.Master.Addresses != "" || len(p.Slaves) > 0 }

// Forget removes all partners.
func (p *Partners) Forget() { p.Master, p.Slaves = Partner{}, nil }

// NoteMaster records the master that this server follows, of which only the addresses may be known.
func (p *Partners) NoteMaster(master Partner) {
	if master.Addresses != p.Master.Addresses || master.Node != "" {
		p.Master = master
	}
}

// NoteSlave records a slave, in place of any other with its -sid.
func (p *Partners) NoteSlave(slave Partner) {
	if i := slices.IndexFunc(p.Slaves, func(known Partner) bool { return known.SID == slave.SID }); i >= 0 {
		p.Slaves[i] = slave
	} else {
		p.Slaves = append(p.Slaves, slave)
	}
}

// NoteAnswers records what has been answered to self.
func (p *Partners) NoteAnswers(self Self, answers []Answer) {
	for _, a := range answers {
		if a.History != self.History {
			continue
		}
		p.HighestEpoch = max(p.HighestEpoch, a.Epoch.Number)

		// Another master at the address of the former one may be a test copy, which must not become a partner.
		if a.Asked.IsMaster && a.Address == p.Master.Addresses && !(self.IsMaster && a.IsMaster) {
			p.Master.SID, p.Master.Node = a.SID, a.Node
		}
	}
}

// FailoverEpoch returns the least number for an epoch that a failover begins now. The epochs that this server has seen
// order two promotions whatever the clocks say. The time orders them if the servers have had no contact in between.
func (p *Partners) FailoverEpoch(now time.Time) uint64 {
	return max(p.HighestEpoch+1, uint64(max(0, now.Unix())))
}

// ToAsk returns the partners whose answers Decide needs. In a healthy pair, there are none.
func (p *Partners) ToAsk(self Self) (partners []Partner) {
	isAbsent := func(partner Partner) bool { return !self.Slaves[partner.SID].isConnected() }
	if self.IsMaster || self.IsStarting {
		for _, slave := range p.Slaves {
			if isAbsent(slave) {
				partners = append(partners, slave)
			}
		}
	}

	master := p.Master
	master.IsMaster = true
	switch {
	case self.IsStarting:
		for address := range strings.SplitSeq(p.Master.Addresses, ",") {
			master.Addresses = address
			partners = append(partners, master)
		}
	case !master.IsOneServer():
	case self.IsMaster && isAbsent(master), !self.IsMaster && (self.Master != Streaming || self.Slaves[master.SID] != Down):
		partners = append(partners, master)
	}
	return partners
}
