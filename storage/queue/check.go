package queue

import (
	"errors"
	"fmt"
)

// Check recounts the structures of the index, and reports each counter or lookup table that disagrees with them. It
// visits every message in memory, so it is meant for tests. Records may be staged.
func (ix *Index) Check() error {
	c := checker{ix: ix, reserved: make(map[*Queue]int)}
	c.checkReserved()
	for _, q := range ix.catalog.nums {
		c.queue(q)
	}
	c.processes()

	c.count("receipts", len(ix.receipts), len(ix.held))
	c.count("delayed messages", ix.due.inMemory, c.delayed)
	c.groups.maxBare = ix.groups.maxBare
	if c.groups != ix.groups {
		c.fail("groups: counted %+v, found %+v", ix.groups, c.groups)
	}

	c.checkKeyIndex()
	return c.err
}

// checkReserved checks the reserved messages, and counts them by queue.
func (c *checker) checkReserved() {
	ix := c.ix
	for id, m := range ix.held {
		c.reserved[m.queue]++
		if m.ID != id || m.res == nil || ix.receipts[m.res.Receipt] != m.res {
			c.fail("message %d is held without its receipt", id)
		}
		if m.state != Leaving {
			c.message(m, Reserved)
		}
	}
}

func (c *checker) checkKeyIndex() {
	keys := c.ix.memory.keys.items
	if keys == nil {
		return
	}
	scan(keys, func(it keyItem) bool {
		if it.m.state == Dropped || it.m.Key() == "" {
			c.fail("the key index has message %d, which is gone", it.id)
		}
		return true
	})
}

// checker has what Index.Check has found so far.
type checker struct {
	ix       *Index
	reserved map[*Queue]int
	delayed  int
	groups   allRings
	err      error
}

func (c *checker) fail(format string, args ...any) {
	c.err = errors.Join(c.err, fmt.Errorf("index: "+format, args...))
}

func (c *checker) count(what string, counted, found int) {
	if counted != found {
		c.fail("%s: counted %d, found %d", what, counted, found)
	}
}

// message checks m, which was found among the messages of this state.
func (c *checker) message(m *Message, state State) {
	if m.state != state {
		c.fail("message %d has state %d among those of state %d", m.ID, m.state, state)
	}
	if m.more.groupHash() != 0 && state != Delayed {
		if r := m.queue.ring; r == nil || (r.slots[m.ID].group != nil) != (state == Reserved) {
			c.fail("the slot of message %d does not match its state %d", m.ID, state)
		}
	}
	if m.Key() != "" {
		keys := &c.ix.memory.keys
		if it, _ := keys.items.Get(keyItem{hash: keys.hash(m.queue, m.Key()), id: m.ID}); it.m != m {
			c.fail("the key index lacks message %d", m.ID)
		}
	}
}

func (c *checker) queue(q *Queue) {
	var ready, warm int
	q.scanReady(func(m *Message) bool {
		c.message(m, Ready)
		ready++
		if m.LSN == 0 {
			warm++
		}
		return true
	})
	if q.memDelayed() > 0 {
		q.delays.set.each(func(m *Message) {
			c.message(m, Delayed)
			c.delayed++
		})
	}

	c.count("ready messages", q.readyInMemory(), ready)
	c.count("warm messages", int(q.warm), warm)
	c.count("reserved messages", int(q.reserved), c.reserved[q])
	if q.ring != nil {
		c.ring(q.ring)
	}
}

// ring recounts the slots, ages and turns of r's groups in a scratch ring, and reports any difference.
func (c *checker) ring(r *ring) {
	scratch := ring{all: &c.groups, limit: r.limit}
	copies := make(map[*group]group)
	for id, s := range r.slots {
		if r.groups[s.group.hash] != s.group {
			c.fail("message %d has a slot in a forgotten group", id)
		}
		recounted := copies[s.group]
		scratch.countSlot(slot{&recounted, s.due}, 1)
		copies[s.group] = recounted
	}

	c.groups.rings++
	deliverable := 0
	for hash, g := range r.groups {
		scratch.account(g, 1)
		c.count("slots of a group", int(g.slots), int(copies[g].slots))
		c.count("holds of a group", int(g.holds), int(copies[g].holds))
		c.checkAge(r, &scratch, g, hash)

		empty := g.ready.head == nil && g.coldFrom == noCold
		if r.full(g) || empty {
			continue
		}
		deliverable++
		idle, _ := r.idle.Get(hash)
		getsTurn := idle == g || (g.inBusy != 0 && r.busy[g.inBusy-1] == g)
		if !getsTurn {
			c.fail("group %x can deliver, but gets no turn", hash)
		}
	}

	c.count("groups that can deliver", r.idle.Len()+len(r.busy), deliverable)
	c.count("ages of held groups", len(r.heldAges), len(scratch.heldAges))
	c.count("ages of running groups", len(r.runningAges), len(scratch.runningAges))
	c.count("bare groups", r.bare, scratch.bare)
	c.count("cold groups", r.cold, scratch.cold)
	c.count("holds", int(r.holds), int(scratch.holds))
}

// checkAge compares g's entry in the age heaps of r with the one that a copy of g gets in the scratch ring.
func (c *checker) checkAge(r, scratch *ring, g *group, hash uint64) {
	refiled := *g
	refiled.inAges = 0
	scratch.fileAge(&refiled)
	if refiled.inAges != 0 {
		want := groupAge{(*scratch.agesOf(&refiled))[refiled.inAges-1].since, g}
		if g.inAges == 0 || (*r.agesOf(g))[g.inAges-1] != want {
			c.fail("the age of group %x is out of date", hash)
		}
	}
}

func (c *checker) processes() {
	held := make(map[*process]int)
	for r := c.ix.working.first; r != nil; r = r.links[ofAll].next {
		held[r.holder.process()]++
	}
	for p, n := range held {
		c.count("reservations of a process", p.held, n)
	}
	for id, p := range c.ix.processes {
		if p.holders == 0 && held[p] == 0 {
			c.fail("process %d is kept without a holder or reservation", id)
		}
	}
}
