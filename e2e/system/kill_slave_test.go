//go:build e2e

package system

import (
	"cmp"
	"encoding/json"
	"net"
	"net/http"
	"strconv"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// TestKillMasterAndSlave kills a master and its slave by SIGKILL, at random moments and under load, and lets the slave's
// folder lead in the end: it has every message that was STORED and not acked exactly once, in the order of its producer, and
// none that was DELETED. In the next round the old master follows.
func TestKillMasterAndSlave(t *testing.T) {
	t.Parallel()
	rounds := cmp.Or(*killRounds, 6)
	k := newKiller(t)
	p := newPair(k)
	for round := range rounds {
		p.round(round)
	}
	k.t.Logf("%d rounds: %s", rounds, k.l.summary())
}

// killedPair is two folders, one of which leads.
type killedPair struct {
	*killer
	dirs   [2]string
	admin  [2]string
	master int // which leads
	sync   string
}

func newPair(k *killer) *killedPair {
	p := &killedPair{killer: k, dirs: [2]string{k.dir + "/a", k.dir + "/b"}}
	for i := range p.admin {
		p.admin[i] = harness.FreeAddress(k.t)
	}
	p.sync = "always"
	k.retryAtOnce(p.run(p.master, false))
	return p
}

// run starts the server of folder i; following: as the slave of the other.
func (p *killedPair) run(i int, following bool) *harness.Process {
	p.t.Helper()
	args := []string{"-data", p.dirs[i], "-admin", p.admin[i], "-sid", strconv.Itoa(i + 1), "-sync", p.sync}
	if following {
		host, port, _ := net.SplitHostPort(p.admin[1-i])
		args = append(args, "-mhost", host, "-mport", port)
	}
	return p.start(nil, args...)
}

func (p *killedPair) round(n int) {
	p.t.Helper()
	p.sync = []string{"always", "enqueue", "interval=20ms", "never"}[p.rng.IntN(4)]
	m, s := p.lead(n), p.run(1-p.master, true)
	for range 1 + p.rng.IntN(3) {
		load := p.l.run(m.Addr, p.rng.Uint64())
		for range p.rng.IntN(3) {
			p.pause(150)
			s.Kill()
			s = p.run(1-p.master, true)
		}
		p.pause(300)
		m.Kill()
		for _, err := range load.wait() {
			p.fatal("round %d, -sync %s: %v", n, p.sync, err)
		}
		m = p.lead(n)
		if err := p.l.verify(m.Addr, nil); err != nil {
			p.fatal("round %d, -sync %s: on the master: %v", n, p.sync, err)
		}
	}
	p.caughtUp(n, s)
	m.Kill()
	s.Kill()

	p.master = 1 - p.master
	p.dir = p.dirs[p.master]
	counts := p.check(n)
	s = p.lead(n)
	if err := p.l.verify(s.Addr, counts); err != nil {
		p.fatal("round %d, -sync %s: on the slave: %v", n, p.sync, err)
	}
	s.Kill()
}

// lead starts the server of the folder that leads.
func (p *killedPair) lead(n int) *harness.Process {
	p.t.Helper()
	m := p.run(p.master, false)
	if !m.Ready() {
		p.fatal("round %d, -sync %s: no start of the master:\n%s", n, p.sync, m.Output())
	}
	return m
}

func (p *killedPair) pause(most int) { time.Sleep(time.Duration(p.rng.IntN(most)) * time.Millisecond) }

// replicationAnswer is what the test needs of /api/v1/replication.
type replicationAnswer struct {
	LSN    uint64
	Chain  uint32
	Epoch  uint64
	Master *struct {
		State, Error string
		Records      uint64 `json:"lag_records"`
	}
	Slaves []struct{ State string }
}

func askReplication(admin string) (a replicationAnswer, err error) {
	res, err := http.Get("http://" + admin + "/api/v1/replication")
	if err != nil {
		return a, err
	}
	defer res.Body.Close()
	return a, json.NewDecoder(res.Body).Decode(&a)
}

// caughtUp waits until the slave stands where its master does.
func (p *killedPair) caughtUp(n int, s *harness.Process) {
	p.t.Helper()
	defer func() {
		if p.t.Failed() {
			p.t.Logf("round %d, -sync %s: the slave printed\n%s", n, p.sync, s.Output())
		}
	}()
	follows(p.t, p.admin[1-p.master], p.admin[p.master])
}
