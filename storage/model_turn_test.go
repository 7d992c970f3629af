package storage_test

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"qserver/storage"
	"qserver/storage/settings"
)

// The order of idle message groups is unspecified. The model therefore lists the messages that the contract allows as the next delivery,
// and follows the store's choice. Without groups, the list has one message at most.

// modelGroups is what the model knows of the message groups and the gates of one queue.
type modelGroups struct {
	limit       settings.GroupLimit
	backoff     time.Duration
	hasBackoff  bool
	paused      bool
	maxReserved int
	restLength  time.Duration
	rests       map[string]modelRest

	options  map[string][]settings.GroupLimit // by group: the option of its latest delivery; several if a restart has lost it
	passedBy map[string][]string              // by idle group: those that had a turn while it was waiting for its own
	owed     string                           // "grouped" or "ungrouped": the kind of the next delivery, if it has a message
}

func newModelGroups() *modelGroups {
	return &modelGroups{
		options: map[string][]settings.GroupLimit{}, passedBy: map[string][]string{}, rests: map[string]modelRest{},
	}
}

// restart forgets the turns. Leases and holds are all that is left of a group's latest delivery.
func (g *modelGroups) restart(all []*modelMessage) {
	clear(g.passedBy)
	g.owed = ""
	g.mayLoseRests()
	for name := range g.options {
		g.options[name] = append(g.options[name], 0, settings.GroupOrdered)
	}
	for _, x := range slices.SortedFunc(slices.Values(all), func(a, b *modelMessage) int { return cmp.Compare(a.receipt, b.receipt) }) {
		if x.receipt != 0 {
			g.options[x.group] = []settings.GroupLimit{x.limit}
		}
	}
}

func (m *model) limitOf(q string, x *modelMessage) settings.GroupLimit {
	if x.group == "" {
		return 0
	}
	return cmp.Or(x.limit, m.groups[q].limit, settings.GroupUnlimited)
}

func (m *model) ordered(q string, x *modelMessage) bool {
	return m.limitOf(q, x) == settings.GroupOrdered
}

// room reports whether a group with so many slots in use may be below its limit, and whether it certainly is.
func (g *modelGroups) room(name string, slots int) (maybe, surely bool) {
	if slots == 0 || name == "" {
		return true, true
	}
	surely = true
	for _, option := range g.options[name] {
		limit := cmp.Or(option, g.limit, settings.GroupUnlimited)
		below := limit == settings.GroupUnlimited || limit != settings.GroupOrdered && slots < int(limit)
		maybe, surely = maybe || below, surely && below
	}
	return maybe, surely
}

// modelTurn is what the next get of a queue may return.
type modelTurn struct {
	allowed []*modelMessage
	mayMiss bool

	heads   map[string]*modelMessage // of the groups that may be below their limits, and of ""
	slots   map[string]int
	waiting bool // a group can certainly deliver
	unfair  bool // any head is allowed
}

// turn applies the contract. skips says that the get passes over suspects.
func (m *model) turn(q string, skips bool) modelTurn {
	g, now := m.groups[q], time.Now()
	t := modelTurn{heads: map[string]*modelMessage{}, slots: map[string]int{}}
	for _, x := range m.queues[q] {
		if x.receipt != 0 || x.holds && x.state(now) == "delayed" {
			t.slots[x.group]++
		}
	}
	fewest, stopped := math.MaxInt, map[string]bool{}
	for _, x := range m.inState(q, storage.Ready, now) {
		maybe, surely := g.room(x.group, t.slots[x.group])
		mayRest, rests := g.resting(x.group)
		maybe, surely = maybe && !rests, surely && !mayRest
		switch {
		case !maybe || t.heads[x.group] != nil || stopped[x.group]:
		case skips && x.suspect:
			stopped[x.group] = m.ordered(q, x)
			t.unfair = len(g.options) > 0 // it searches only the groups and messages in memory
		default:
			if t.heads[x.group] = x; surely && x.group != "" {
				fewest, t.waiting = min(fewest, t.slots[x.group]), true
			}
		}
	}
	ungrouped := t.heads[""] != nil
	t.mayMiss = !ungrouped && (!t.waiting || t.unfair)

	// A group that has stopped waiting has no claim.
	maps.DeleteFunc(g.passedBy, func(name string, _ []string) bool {
		mayRest, _ := g.resting(name)
		return t.heads[name] == nil || t.slots[name] > 0 || mayRest
	})
	if g.owed == "grouped" && !t.waiting {
		g.owed = ""
	}
	for name, x := range t.heads {
		switch {
		case t.unfair:
		case name == "" && g.owed == "grouped":
			continue
		case name != "" && (g.owed == "ungrouped" && ungrouped || t.slots[name] > fewest || t.slots[name] == 0 && g.hadTurn(name)):
			continue
		}
		t.allowed = append(t.allowed, x)
	}
	return t
}

// hadTurn reports whether an idle group has waited since before the last turn of this one.
func (g *modelGroups) hadTurn(name string) bool {
	for _, others := range g.passedBy {
		if slices.Contains(others, name) {
			return true
		}
	}
	return false
}

// served ends turn t with the delivery of x.
func (g *modelGroups) served(t modelTurn, x *modelMessage) {
	g.owed = "grouped"
	if x.group != "" {
		g.owed, g.options[x.group] = "ungrouped", []settings.GroupLimit{x.limit}
		for name := range t.heads {
			if name != "" && t.slots[name] == 0 {
				g.passedBy[name] = append(g.passedBy[name], x.group)
			}
		}
		delete(g.passedBy, x.group)
		g.rests[x.group] = modelRest{since: time.Now()}
	} else if !t.waiting || t.unfair {
		g.owed = ""
	}
	if t.unfair {
		clear(g.passedBy)
	}
}

// gate returns t, or a miss if q may deliver nothing.
func (m *model) gate(q string, t modelTurn) modelTurn {
	if g := m.groups[q]; g.paused || g.maxReserved > 0 && len(m.inState(q, storage.Reserved, time.Now())) >= g.maxReserved {
		t.allowed, t.mayMiss = nil, true
	}
	return t
}

// check returns the message that a get or peek has returned, if t allows it.
func (t modelTurn) check(d storage.Delivery, ok bool) (*modelMessage, error) {
	var want []string
	for _, x := range t.allowed {
		if ok && d.ID == x.id && string(d.Body) == x.body {
			return x, nil
		}
		want = append(want, fmt.Sprintf("%d of group %q", x.id, x.group))
	}
	if !ok && t.mayMiss {
		return nil, nil
	}
	return nil, fmt.Errorf("got message %d (0: none) with %d bytes, want one of %v; slots in use: %v", d.ID, len(d.Body), want, t.slots)
}
