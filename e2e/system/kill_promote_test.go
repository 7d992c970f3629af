//go:build e2e

package system

import (
	"cmp"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"testing"
	"time"

	"qserver/cmd/qserver/remote"
	"qserver/e2e/support/harness"
	"qserver/replication"
	"qserver/storage/offline"
	"qserver/storage/queue"
)

// TestKillAndPromote kills a master under load at a random moment, its slave too now and then, promotes the slave, and lets the
// old master rejoin. What the slave had acked is in the new master's log, which is the old one's up to the promotion, record
// for record, so the order of each queue is the master's; the counts of both folders hold.
func TestKillAndPromote(t *testing.T) {
	t.Parallel()
	testKillAndPromote(t)
}

func BenchmarkTargetKillAndPromote(b *testing.B) { repeat(b, testKillAndPromote) }

func testKillAndPromote(t testing.TB) {
	rounds := cmp.Or(*killRounds, 6)
	p := &promotedPair{killedPair: newPair(newKiller(t))}
	for round := range rounds {
		p.round(round)
	}
	p.t.Logf("%d rounds; %d records were set aside", rounds, p.aside)
}

type promotedPair struct {
	*killedPair
	aside uint64 // records of old masters that no new one had
}

// runAs starts the server of folder i; following: as the slave of the other.
func (p *promotedPair) runAs(i int, following bool, more ...string) *harness.Process {
	p.t.Helper()
	args := append([]string{"-data", p.dirs[i], "-admin", p.admin[i], "-sid", strconv.Itoa(i + 1), "-sync", p.sync}, more...)
	if following {
		host, port, _ := net.SplitHostPort(p.admin[1-i])
		args = append(args, "-mhost", host, "-mport", port)
	}
	s := p.start(nil, args...)
	if !s.Ready() {
		p.fatal("no start of folder %d:\n%s", i, s.Output())
	}
	return s
}

func (p *promotedPair) round(n int) {
	p.t.Helper()
	p.sync = []string{"always", "enqueue", "interval=20ms", "never"}[p.rng.IntN(4)]
	shared := p.rng.IntN(2) == 0
	var more []string
	if shared {
		more = []string{"-min-slaves", "1", "-min-slaves-mode", "refuse"}
	}
	where := fmt.Sprintf("round %d, -sync %s, -min-slaves %v", n, p.sync, shared)
	m, s := p.runAs(p.master, false, more...), p.runAs(1-p.master, true)
	p.caughtUp(n, s)
	before, err := askReplication(p.admin[p.master])
	if err != nil {
		p.fatal("%s: %v", where, err)
	}
	load := p.loadOn(m.Addr)
	p.pause(300)
	if p.rng.IntN(3) == 0 { // it comes back and goes on where it stood
		s.Kill()
		s = p.runAs(1-p.master, true)
		p.pause(200)
	}
	acked := p.durable(where)
	m.Kill()
	stored := load()

	begin := time.Now()
	harness.MustRun(p.t, "promote", "-admin", p.admin[1-p.master], "-force")
	target(p.t, where+": promotion", time.Since(begin), time.Second)
	p.sameHistory(where, max(acked, before.LSN), before.LSN)
	have := p.bodies(s.Addr)
	s.Kill()
	if shared {
		for _, body := range stored {
			if !have[body] {
				p.fatal("%s: %s was STORED, and is not on the new master", where, body)
			}
		}
	}
	for _, dir := range p.dirs {
		p.dir = dir
		p.check(n + 1)
	}

	p.master = 1 - p.master
	s = p.runAs(p.master, false)
	harness.MustRun(p.t, "rejoin", p.dirs[1-p.master], p.admin[p.master])
	old := p.runAs(1-p.master, true)
	p.caughtUp(n, old)
	old.Kill()
	s.Kill()
}

// loadOn enqueues over a few connections until the server is gone, and returns what was STORED then.
func (p *promotedPair) loadOn(address string) (end func() []string) {
	const clients = 4
	results := make(chan []string, clients)
	round := p.rng.Uint64()
	for client := range clients {
		go func() {
			var stored []string
			defer func() { results <- stored }()
			c, err := harness.Dial(address)
			if err != nil {
				return
			}
			defer c.Close()
			for i := 0; ; i++ {
				body := fmt.Sprintf("%x-%d-%d", round, client, i)
				options := [clients]string{2: "/key=" + body, 3: fmt.Sprintf("/key=%s/group=%d", body, i%100)}[client]
				fmt.Fprintf(c, "set q%d%s 0 0 %d\r\n%s\r\n", client%2, options, len(body), body)
				got, err := c.Line()
				if err != nil {
					return
				}
				if got == "STORED" {
					stored = append(stored, body)
				}
				if i%3 == 0 {
					fmt.Fprintf(c, "get q%d/peek\r\n", client%2)
					if _, _, _, err := c.Value(); err != nil {
						return
					}
				}
			}
		}()
	}
	return func() (all []string) {
		for range clients {
			all = append(all, <-results...)
		}
		return all
	}
}

// bodies drains a server.
func (p *promotedPair) bodies(address string) map[string]bool {
	have := make(map[string]bool)
	for _, q := range []string{"q0", "q1"} {
		for _, body := range drainQueue(p.t, address, q) {
			if have[body] {
				p.fatal("%s is there twice", body)
			}
			have[body] = true
		}
	}
	return have
}

// durable is how far the slave has acked, as the master says.
func (p *promotedPair) durable(where string) uint64 {
	var a struct {
		Slaves []struct {
			Durable uint64 `json:"durable_lsn"`
		}
	}
	if err := remote.Ask(p.t.Context(), replication.Client{Address: p.admin[p.master]}, http.MethodGet, "/api/v1/replication", nil, &a); err != nil || len(a.Slaves) != 1 {
		p.fatal("%s: %v, slaves %+v", where, err, a)
	}
	return a.Slaves[0].Durable
}

// sameHistory compares the logs of both folders, of the killed master and the promoted slave: behind LSN before, where both stood, up to where the new
// master's epoch begins, which is behind what was acked, they are the same.
func (p *promotedPair) sameHistory(where string, acked, before uint64) {
	p.t.Helper()
	read := func(dir string) (chains map[uint64]uint32, epochs map[uint64]uint64, last uint64) {
		r, err := offline.OpenLog(dir, 0)
		if err != nil {
			p.fatal("%s: %v", where, err)
		}
		defer r.Close()
		chains, epochs = make(map[uint64]uint32), make(map[uint64]uint64)
		for {
			rec, err := r.Next()
			if err != nil {
				return chains, epochs, last
			}
			last = rec.LSN
			chains[rec.LSN] = rec.Chain
			if rec.Op.Kind == queue.KindEpoch {
				epochs[rec.LSN] = rec.Op.ID
			}
		}
	}
	old, oldEpochs, oldLast := read(p.dirs[p.master])
	now, epochs, _ := read(p.dirs[1-p.master])
	var begins uint64
	for lsn := range epochs {
		if _, both := oldEpochs[lsn]; !both || old[lsn] != now[lsn] {
			begins = max(begins, lsn) // an older one may only be too old for the other log
		}
	}
	if epochs[begins-1] == 2 && old[begins-1] != now[begins-1] { // a history's first failover begins two epochs
		begins--
	}
	if begins == 0 {
		p.fatal("%s: the new master's log has no epoch of its own", where)
	}
	if begins <= acked {
		p.fatal("%s: the slave had acked record %d, and the new master's epoch begins with %d", where, acked, begins)
	}
	compared := 0
	for lsn := begins - 1; lsn > 0; lsn-- {
		a, inOld := old[lsn]
		b, inNow := now[lsn]
		if !inOld || !inNow {
			break // one has let go of it
		}
		if a != b {
			p.fatal("%s: record %d is not the old master's", where, lsn)
		}
		compared++
	}
	if compared == 0 && begins > before+1 {
		p.fatal("%s: nothing to compare before record %d", where, begins)
	}
	if oldLast >= begins {
		p.aside += oldLast - begins + 1
	}
}
