package pair_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/testmode"
	"qserver/replication/pair"
)

// An action is something that an operator or a failure does to server i. It returns false if it does not apply.
type action struct {
	name string
	do   func(w *world, i int) bool
}

var actions = []action{
	{"enqueue on", (*world).enqueue},
	{"stop", func(w *world, i int) bool { w.stop(i); return true }},
	{"crash", func(w *world, i int) bool { w.servers[i].up, w.servers[i].sawStop = false, false; return true }},
	{"start with -mhost", func(w *world, i int) bool { return w.restart(i, true) }},
	{"start without -mhost", func(w *world, i int) bool { return w.restart(i, false) }},
	{"promote", func(w *world, i int) bool { return w.servers[i].sawStop && !w.isCut && w.runPromote(i) }},
	{"promote -force", func(w *world, i int) bool { w.forced = true; return w.runPromote(i) }},
	{"switch over from", (*world).switchOver},
	{"rejoin", (*world).rejoin},
	{"let fall too far behind", (*world).fallBehind},
	{"empty", (*world).empty},
	{"cut off or reconnect", func(w *world, _ int) bool {
		w.isCut, w.servers[a].sawStop, w.servers[b].sawStop = !w.isCut, false, false
		return true
	}},
	{"wait for", func(*world, int) bool { return true }},
}

var copies = []action{
	{"start a copy of", func(w *world, i int) bool {
		if w.servers[c].exists || w.servers[i].log == "" {
			return false
		}
		w.servers[c] = w.servers[i]
		s := &w.servers[c]
		s.up, s.mhost, s.home.Port, s.home.Path = false, false, "copy", "copy"
		w.start(c)
		return true
	}},
	{"force the promotion of the copy beside", func(w *world, _ int) bool {
		if !w.servers[c].exists || w.servers[c].follows == nobody {
			return false
		}
		w.promote(c, true /* isFailover */)
		return true
	}},
}

var moves = []action{
	{"change the port of", func(w *world, i int) bool { w.servers[i].home.Port = "2"; return w.restart(i, w.servers[i].mhost) }},
	{"move", func(w *world, i int) bool { w.servers[i].home.Path = "moved"; return w.restart(i, w.servers[i].mhost) }},
}

// choose notes that the operator wants server i. With a wrong clock, only contact orders two promotions.
func (w *world) choose(i int) {
	s := &w.servers[i]
	w.chosen = i
	if w.skew != 0 && w.servers[s.other()].log.epoch().Number > max(s.partners.highestEpoch, s.log.epoch().Number) {
		w.chosen = either
	}
}

// restart edits the run file, and lets a supervisor restart the server.
func (w *world) restart(i int, mhost bool) bool {
	w.stop(i)
	s := &w.servers[i]
	peer := w.reach(i, s.other())
	asksToLead := !mhost && (!s.role.exists || s.role.mhost)

	switch {
	case mhost && !s.mhost && w.chosen != s.other():
		w.chosen = s.other()
		w.forced = w.forced || w.servers[s.other()].follows == nobody // the operator names an outdated master
	case asksToLead && s.log == "":
		w.chosen = either // it is a new, unrelated server
	case asksToLead && s.follows != nobody:
		w.choose(i)
		if peer != nil && peer.isMaster() {
			w.chosen = either // neither run file has -mhost
		}
		w.forced = w.forced || peer == nil
	}

	s.mhost = mhost
	w.start(i)
	return true
}

func (w *world) enqueue(i int) bool {
	s := &w.servers[i]
	if !s.isMaster() || w.jobs == 2 {
		return false
	}
	w.jobs++
	s.log += log(rune('0' + w.jobs))
	w.forced = w.forced || w.chosen != i && w.reach(i, s.other()) == nil // it cannot know that it was replaced
	return true
}

func (w *world) runPromote(i int) bool {
	s := &w.servers[i]
	if !s.up || s.follows == nobody || s.log == "" {
		return false
	}
	w.choose(i)
	w.promote(i, true /* isFailover */)
	return true
}

func (w *world) switchOver(i int) bool {
	s, j := &w.servers[i], w.servers[i].other()
	if !s.isMaster() || w.servers[j].follows != i || w.link(j) != pair.Streaming {
		return false
	}
	w.servers[j].log, s.follows, w.chosen = s.log, j, j
	s.saveRole(j)
	w.promote(j, false /* isFailover */)
	return true
}

func (w *world) rejoin(i int) bool {
	s := &w.servers[i]
	master := w.reach(i, s.other())
	if master == nil || !master.isMaster() || master.log.history() != s.log.history() {
		return false
	}

	w.stop(i)
	if !master.log.has(s.log) {
		w.aside |= s.log.jobs()
		s.log, s.retains, s.node = "", false, s.node+"'"
	}
	s.role, w.chosen = roleFile{exists: true, follows: s.other()}, s.other()
	return true
}

func (w *world) fallBehind(i int) bool {
	j := w.servers[i].other()
	if !w.servers[j].retains || w.link(i) != pair.Down || !w.enqueue(j) {
		return false
	}
	w.servers[j].retains = false
	return true
}

func (w *world) empty(i int) bool {
	if w.wasEmptied {
		return false
	}
	s := &w.servers[i]
	w.wasEmptied, w.forced = true, true
	if w.chosen == i {
		w.chosen = either
	}
	w.aside |= s.log.jobs() &^ w.servers[s.other()].log.jobs()
	*s = server{exists: true, mhost: s.mhost, home: s.home, node: "E", follows: nobody}
	return true
}

// violation repairs the network, starts what is down, and returns the invariant that the pair then breaks, if any.
func (w world) violation() string {
	w.isCut = false
	for i := range c {
		if !w.servers[i].up {
			w.settle()
			w.restart(i, w.servers[i].mhost)
		}
	}
	if !w.settle() {
		return "the roles never settle"
	}

	sa, sb := &w.servers[a], &w.servers[b]
	faults := []pair.Fault{w.decide(a, false).Fault, w.decide(b, false).Fault}
	switch {
	case sa.follows == c || sb.follows == c:
		return "4: production follows the copy"
	case w.servers[c].exists && w.servers[c].follows != nobody:
		return "4: the copy connects to production"

	case sa.isMaster() && sb.isMaster() && sa.log.history() == sb.log.history():
		return "1: there are two masters"
	case sa.isMaster() && sb.isMaster(): // one began empty, and gets a notice from the other
		if !slices.Contains(faults, pair.TwoMasters) {
			return "1: neither of two masters reports that"
		}
		return ""

	case sa.log == "" && sb.log == "": // neither gets ready, and both say why
		return ""
	case !sa.isMaster() && !sb.isMaster():
		if (!sa.mhost || !sb.mhost) && (sa.log.has(sb.log) || sb.log.has(sa.log)) {
			return "1: there is no master, although a run file names one, and the logs agree"
		}
		if !slices.Equal(faults, []pair.Fault{pair.NoMaster, pair.NoMaster}) {
			return "1: there is no master, and a server does not report that"
		}
		return ""
	}

	master := a
	if sb.isMaster() {
		master = b
	}
	missing := (1<<w.jobs - 1) &^ w.servers[master].log.jobs() &^ w.aside
	wantFault := pair.None
	if !w.servers[master].log.has(w.servers[1-master].log) {
		wantFault = pair.Stranded
	}

	switch {
	case w.chosen != master && w.chosen != either:
		return "2: the master is not the one that was chosen last"
	case missing != 0 && !w.forced:
		return "3: the master lacks a job, although nothing was forced"
	case !slices.Equal(faults, []pair.Fault{wantFault, wantFault}):
		return fmt.Sprintf("3: the servers report the faults %v, want %v on both", faults, wantFault)
	}
	return ""
}

// TestEverySequence checks the invariants after every short sequence of actions on a healthy pair.
func TestEverySequence(t *testing.T) {
	for name, tt := range map[string]struct {
		actions []action
		skew    int64
		nodeOfB string
	}{
		"with a copy":       {actions: slices.Concat(actions, copies)},
		"with moves":        {actions: slices.Concat(actions, moves)},
		"with one Node":     {actions: actions, nodeOfB: "A"},
		"with a slow clock": {actions: actions, skew: -1000},
		"with a fast clock": {actions: actions, skew: 1000},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			level := map[world]string{healthyPair(tt.skew, cmp.Or(tt.nodeOfB, "B")): ""}
			seen := make(map[world]bool)
			for range testmode.Size(6, 4) {
				next := make(map[world]string)
				for state, path := range level {
					for _, act := range tt.actions {
						for i := range c {
							w := state
							if !act.do(&w, i) {
								continue
							}
							if !strings.HasPrefix(act.name, "enqueue") { // a job is replicated only after the next action
								w.settle()
							}
							if seen[w] {
								continue
							}

							seen[w], next[w] = true, path+"\n"+act.name+" "+addresses[i]
							if broken := w.violation(); broken != "" {
								t.Fatalf("invariant %s, after:%s", broken, next[w])
							}
						}
					}
				}
				level = next
			}
			t.Logf("%d states", len(seen))
		})
	}
}

func TestHealthyPairAsksNothing(t *testing.T) {
	w := healthyPair(0, "B")
	for range 2 {
		for i := range c {
			w.servers[i].withPartners(func(p *pair.Partners) {
				if got := p.ToAsk(pair.Self{Status: w.status(i)}); len(got) > 0 {
					t.Errorf("%s asks %v, want nobody", addresses[i], got)
				}
			})
		}
		w.switchOver(a)
		w.settle()
	}
}

// Without a record of its pair, only the master's list of slaves tells a slave from a copy or a detached one.
func TestDirectoryWithoutPartnersStartsWithoutMhost(t *testing.T) {
	for name, tt := range map[string]struct {
		slaves map[int]pair.Link
		want   pair.Action
	}{
		"missed":    {map[int]pair.Link{2: pair.Down}, pair.Stay},
		"connected": {map[int]pair.Link{2: pair.Streaming}, pair.AskAgain},
		"unknown":   {map[int]pair.Link{3: pair.Down}, pair.Leave},
	} {
		self := pair.Self{SID: 2, Node: "B", IsStarting: true}
		master := pair.Answer{SID: 1, Node: "A", IsMaster: true, Slaves: tt.slaves, Asked: pair.Partner{IsMaster: true}}
		if got := pair.Decide(self, []pair.Answer{master}).Action; got != tt.want {
			t.Errorf("%s: got the action %v, want %v", name, got, tt.want)
		}
	}
}

func TestRecoveringMasterIsNotDead(t *testing.T) {
	self := pair.Self{SID: 2, Node: "B", History: "h", IsStarting: true, KnowsPair: true}
	master := pair.Answer{SID: 1, Asked: pair.Partner{IsMaster: true}}
	if got := pair.Decide(self, []pair.Answer{master}).Action; got != pair.Stay {
		t.Errorf("got the action %v, want it to remain a slave", got)
	}
}

func TestCopyAtTheFormerMastersAddressIsNoPartner(t *testing.T) {
	self := pair.Self{SID: 2, Node: "B", History: "h", Epoch: pair.Epoch{Number: 2}, IsMaster: true}
	for _, node := range []string{"A", ""} {
		partners := pair.Partners{Master: pair.Partner{SID: 1, Node: node, Addresses: "a:1"}}
		for range 2 {
			answers := []pair.Answer{{
				SID: 9, Node: "D", History: "h", Epoch: pair.Epoch{Number: 3}, IsMaster: true, Address: "a:1", Asked: partners.ToAsk(self)[0],
			}}
			partners.NoteAnswers(self, answers)
			if got := pair.Decide(self, answers).Action; got != pair.Stay {
				t.Errorf("the former master's node is %q: got the action %v, want it to remain the master", node, got)
			}
		}
	}
}
