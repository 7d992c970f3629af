package cluster_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"qserver/replication/cluster"
)

// scheduler holds Raft messages back, and releases them inside their receiver's fsyncs. It knows no particular bug: its rules are random.
type scheduler struct {
	g *group

	mu     sync.Mutex
	rng    *rand.Rand
	rules  []holdRule
	held   []*heldMessage
	counts map[string]int // of the events that a run has reached
}

// holdRule selects messages to hold.
type holdRule struct {
	links               []link
	kinds               []cluster.MessageKind
	requests, responses bool
	share               float64       // of those messages
	resets              float64       // the share of the held ones whose connection breaks
	file                string        // an fsync of a file with this prefix may release them
	limit               time.Duration // after which each is released anyway
	until               time.Time
}

const noFile = "none" // for a rule whose messages no fsync releases

type heldMessage struct {
	cluster.Message
	file     string
	released chan struct{}
}

func oneOf[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

// anyDuration returns a duration in which each order of magnitude is equally likely.
func anyDuration(rng *rand.Rand, least, most time.Duration) time.Duration {
	return time.Duration(float64(least) * math.Pow(float64(most)/float64(least), rng.Float64()))
}

// holdOn adds a random rule for these links.
func (s *scheduler) holdOn(rng *rand.Rand, links []link) {
	lasts, direction, allKinds := anyDuration(rng, 200*time.Millisecond, 4*time.Second), rng.IntN(4), rng.IntN(3) == 0
	r := holdRule{links: links, requests: direction != 0, responses: direction < 2, share: oneOf(rng, 1, 1, 0.3), until: time.Now().Add(lasts),
		file: oneOf(rng, "/cluster/votes", "/cluster/votes", "/cluster/log/", "/cluster/snapshot", "/"), limit: anyDuration(rng, 100*time.Millisecond, 15*time.Second),
		resets: oneOf(rng, 0, 0, 0.5)}
	for kind := range cluster.MessageKinds {
		if rng.IntN(2) == 0 || allKinds {
			r.kinds = append(r.kinds, kind)
		}
	}
	s.add(r)
}

func (s *scheduler) add(r holdRule) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rules = append(slices.DeleteFunc(s.rules, func(r holdRule) bool { return time.Now().After(r.until) }), r)
}

// hold applies the first rule that selects the message.
func (s *scheduler) hold(m cluster.Message) cluster.Delay {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.rules {
		direction := (m.Response && r.responses) || (!m.Response && r.requests)
		matches := direction && slices.Contains(r.kinds, m.Kind) && slices.Contains(r.links, link{m.From, m.To})
		if time.Now().Before(r.until) && matches && s.rng.Float64() < r.share {
			h := &heldMessage{m, r.file, make(chan struct{})}
			s.held = append(s.held, h)
			reset := s.rng.Float64() < r.resets
			s.g.note("holding %+v; reset: %v", m, reset)
			time.AfterFunc(r.limit, func() { s.release("late", func(o *heldMessage) bool { return o == h }) })
			return cluster.Delay{Until: h.released, Reset: reset}
		}
	}
	return cluster.Delay{}
}

func (s *scheduler) release(when string, selected func(*heldMessage) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held = slices.DeleteFunc(s.held, func(h *heldMessage) bool {
		if !selected(h) {
			return false
		}
		s.g.note("releasing %+v %s", h.Message, when)
		s.counts["released "+when]++
		if !h.Response && h.Kind != cluster.Heartbeat && h.Kind != cluster.AppendEntries && s.rng.IntN(3) == 0 {
			s.keepUnawareLocked(h.From)
		}
		close(h.released)
		return true
	})
}

// keepUnawareLocked briefly holds all messages to a node, so that it does not learn what its late request has caused.
func (s *scheduler) keepUnawareLocked(at string) {
	const lasts = 300 * time.Millisecond
	r := holdRule{requests: true, responses: true, share: 1, file: noFile, limit: lasts, until: time.Now().Add(lasts)}
	r.links = slices.DeleteFunc(s.g.allLinks(), func(l link) bool { return l.to != at })
	for kind := range cluster.MessageKinds {
		r.kinds = append(r.kinds, kind)
	}
	s.rules = append(s.rules, r)
}

// inSync is called when a node begins an fsync. Those of the votes, the Raft log and the snapshot's metadata then take simulated time; the others only yield.
func (s *scheduler) inSync(at, file string) {
	s.release("in an fsync", func(h *heldMessage) bool { return h.To == at && strings.HasPrefix(file, h.file) && s.rng.IntN(2) == 0 })
	runtime.Gosched()
}

// stop releases all messages, and holds no more.
func (s *scheduler) stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range s.held {
		close(h.released)
	}
	s.rules, s.held = nil, nil
}

// count logs and counts an event of a node.
func (s *scheduler) count(at, event string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts[event]++
	s.g.note("%s: %s", at, event)
}

func (s *scheduler) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return fmt.Sprint(s.counts)
}
