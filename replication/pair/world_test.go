package pair_test

import (
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"qserver/replication/pair"
)

// This file simulates the servers around the real Decide and Partners. A start and a change of role are atomic, a
// master knows exactly which records its slave has, and jobs are never acked.

// The servers. A begins as the master, and B has -mhost A. C is a copy of either.
const (
	a = iota
	b
	c
	nobody
	either
)

var addresses = []string{a: "A", b: "B", c: "C", nobody: ""}

// A log has one rune for each record. The first is its history, digits are jobs, and runes from firstEpoch on are epochs.
type log string

const firstEpoch = 0x1000

func (l log) has(other log) bool { return strings.HasPrefix(string(l), string(other)) }
func (l log) history() string    { return string(l[:min(1, len(l))]) }

func (l log) epoch() pair.Epoch {
	epoch := pair.Epoch{Number: 1}
	for _, r := range l {
		if r >= firstEpoch {
			epoch = pair.Epoch{Number: uint64(r-firstEpoch) / 4, Nonce: uint64(r) % 4}
		}
	}
	return epoch
}

// jobs returns a bit for each job.
func (l log) jobs() (set int) {
	for _, r := range l {
		if r == '1' || r == '2' {
			set |= 1 << (r - '1')
		}
	}
	return set
}

type server struct {
	exists, up bool
	mhost      bool // its run file names the other server
	home       pair.Home
	sawStop    bool // its master has stopped cleanly, and has not run since

	// The rest is its data directory.
	node     string
	log      log
	follows  int // nobody on a master
	role     roleFile
	retains  bool // the log, for its slave
	partners partnersFile
}

type roleFile struct {
	exists, mhost bool
	follows       int
}

// partnersFile is a pair.Partners that can be compared.
type partnersFile struct {
	home          pair.Home
	highestEpoch  uint64
	master, slave pair.Partner
}

func (s *server) withPartners(use func(*pair.Partners)) {
	f := &s.partners
	p := pair.Partners{Home: f.home, HighestEpoch: f.highestEpoch, Master: f.master}
	if f.slave.Node != "" {
		p.NoteSlave(f.slave)
	}
	use(&p)
	*f = partnersFile{home: p.Home, highestEpoch: p.HighestEpoch, master: p.Master}
	if len(p.Slaves) > 0 {
		f.slave = p.Slaves[0]
	}
}

func (s *server) isMaster() bool { return s.up && s.follows == nobody }
func (s *server) other() int     { return 2 - s.home.SID } // a has the SID 1, and b has 2

// configured returns the master in its run file.
func (s *server) configured() int {
	if s.mhost {
		return s.other()
	}
	return nobody
}

func (s *server) saveRole(follows int) {
	s.role = roleFile{}
	if follows != s.configured() {
		s.role = roleFile{exists: true, mhost: s.mhost, follows: follows}
	}
}

type world struct {
	servers [3]server
	isCut   bool
	now     int64
	skew    int64 // of B's clock
	jobs    int

	// Only the invariants and the limits of the search read these.
	chosen     int  // the master that the operator has chosen last, or either
	forced     bool // the operator has accepted a loss
	aside      int  // jobs that the operator has saved or deleted
	wasEmptied bool
}

// healthyPair returns the first state. nodeOfB is "A" if B has begun as a copy of A's directory.
func healthyPair(skew int64, nodeOfB string) world {
	w := world{now: 2000, skew: skew, chosen: a}
	for i, name := range addresses[:c] {
		w.servers[i] = server{exists: true, mhost: i == b, node: name, follows: nobody, home: pair.Home{Port: "1", Path: name, SID: i + 1}}
		w.start(i)
	}
	w.servers[b].node = nodeOfB
	w.settle()
	return w
}

// reach returns server j if i can connect to it. A copy runs on the host of its original.
func (w *world) reach(i, j int) *server {
	if j == nobody || i == j || !w.servers[j].up || w.isCut && w.servers[i].home.SID != w.servers[j].home.SID {
		return nil
	}
	return &w.servers[j]
}

// link returns the state of the connection from server i to its master.
func (w *world) link(i int) pair.Link {
	s := &w.servers[i]
	master := w.reach(i, s.follows)
	switch {
	case !s.up || master == nil || master.log == "":
		return pair.Down
	case master.log.has(s.log):
		return pair.Streaming
	}
	return pair.Refused
}

func (w *world) status(i int) pair.Status {
	s := &w.servers[i]
	status := pair.Status{
		SID: s.home.SID, Node: s.node, History: s.log.history(), Epoch: s.log.epoch(), LSN: uint64(utf8.RuneCountInString(string(s.log))),
		IsMaster: s.follows == nobody, Master: w.link(i), Slaves: make(map[int]pair.Link),
	}
	if status.Master == pair.Streaming {
		status.MasterSID = w.servers[s.follows].home.SID
	}
	if s.retains {
		status.Slaves[s.other()+1] = pair.Down
	}
	for j, slave := range &w.servers {
		if slave.exists && slave.follows == i && w.link(j) != pair.Down {
			status.Slaves[slave.home.SID] = w.link(j)
		}
	}
	return status
}

func (w *world) partner(i int) pair.Partner {
	return pair.Partner{SID: w.servers[i].home.SID, Node: w.servers[i].node, Addresses: addresses[i]}
}

func (w *world) decide(i int, isStarting bool) (decision pair.Decision) {
	s := &w.servers[i]
	self := pair.Self{Status: w.status(i), IsStarting: isStarting, KnowsPair: true, MayTakeOver: !s.mhost}
	s.withPartners(func(p *pair.Partners) {
		if s.follows != nobody {
			p.NoteMaster(pair.Partner{Addresses: addresses[s.follows]})
		}

		var answers []pair.Answer
		for _, partner := range p.ToAsk(self) {
			if j := slices.Index(addresses, partner.Addresses); w.reach(i, j) != nil {
				answers = append(answers, pair.Answer{Status: w.status(j), Address: partner.Addresses, Asked: partner})
			}
		}
		p.NoteAnswers(self, answers)
		decision = pair.Decide(self, answers)
	})
	return decision
}

func (w *world) carryOut(i int, decision pair.Decision) {
	s := &w.servers[i]
	switch decision.Action {
	case pair.Follow:
		s.follows = slices.Index(addresses, decision.Address)
		s.saveRole(s.follows)
	case pair.Leave, pair.AskAgain:
		s.withPartners((*pair.Partners).Forget)
		fallthrough
	case pair.TakeOver:
		w.promote(i, true /* isFailover */)
	}
}

func (w *world) promote(i int, isFailover bool) {
	s := &w.servers[i]
	number := s.log.epoch().Number + 1
	if isFailover {
		w.now += 10
		now := w.now
		if i == b {
			now += w.skew
		}
		s.withPartners(func(p *pair.Partners) { number = max(number, p.FailoverEpoch(time.Unix(now, 0))) })
	}

	s.log += log(rune(firstEpoch + number*4 + uint64(i)))
	s.follows, s.sawStop = nobody, false
	s.saveRole(nobody)
}

func (w *world) start(i int) {
	s := &w.servers[i]
	for j := range w.servers {
		w.servers[j].sawStop = false
	}

	var hasLeft bool
	s.withPartners(func(p *pair.Partners) { hasLeft = p.StartAt(s.home) })
	if s.role.mhost != s.mhost || hasLeft && !s.mhost {
		s.role = roleFile{}
	}
	wanted := s.configured()
	if s.role.exists {
		wanted = s.role.follows
	}

	switch {
	case wanted != nobody:
		s.follows = wanted
		s.withPartners(func(p *pair.Partners) { p.NoteMaster(pair.Partner{Addresses: addresses[wanted]}) })
	case s.log == "":
		s.log, s.follows = log(s.node[:1]), nobody
	case hasLeft && s.follows != nobody:
		w.promote(i, true /* isFailover */)
	default:
		w.carryOut(i, w.decide(i, s.follows != nobody))
	}
	s.up = true
}

func (w *world) stop(i int) {
	s := &w.servers[i]
	for j := range w.servers {
		if slave := &w.servers[j]; slave.follows == i && w.link(j) == pair.Streaming {
			slave.log, slave.sawStop = s.log, true
		}
	}
	s.up, s.sawStop = false, false
}

// settle lets the servers run until nothing changes any more. It returns false if that does not happen.
func (w *world) settle() bool {
	for range 9 {
		before := *w
		for i := range w.servers {
			s := &w.servers[i]
			if w.link(i) == pair.Streaming {
				master := &w.servers[s.follows]
				s.log, s.retains, master.retains = master.log, false, true
				s.withPartners(func(p *pair.Partners) { p.NoteMaster(w.partner(s.follows)) })
				master.withPartners(func(p *pair.Partners) { p.NoteSlave(w.partner(i)) })
			}
			if s.up {
				w.carryOut(i, w.decide(i, false /* isStarting */))
			}
		}
		if *w == before {
			return true
		}
	}
	return false
}
