package cluster_test

import (
	"bytes"
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/storage/datadir"
)

// supervisor stops, crashes and restarts one node for the scheduler. While it runs, nobody else may start or end the node.
type supervisor struct {
	*scheduler
	m      *member
	orders chan outage

	powerMu   sync.Mutex // guards all below
	dice      *rand.Rand
	crashRate float64 // the share of recoveries that a crash interrupts, at weight 1
	recovery  string  // the one in which the node is about to crash
	stepsLeft int     // disk operations until then; 0: no crash is planned
	off       bool
	lostPower chan struct{}
	fullUntil time.Time // the Raft log cannot grow until then
}

// outage is an order to stop a node for a while.
type outage struct {
	lasts           time.Duration
	crash, setAside bool
}

// recoveries are recognized by a log message, and take about so many disk operations.
var recoveries = []struct {
	name, logs string
	steps      int
	weight     float64 // the rare ones are interrupted more often
}{
	{"snapshot installation", "receiving a snapshot from the leader", 40, 4},
	{"log truncation", "clearing log suffix", 6, 4},
	{"log compaction", "starting snapshot up to", 20, 1},
	{"reopening", "this server no longer leads", 20, 2},
	{"promotion", "election won", 10, 1},
	{"membership change", "updating configuration", 6, 2},
}

const startupSteps = 40

func (v *supervisor) logs(line []byte) {
	for _, r := range recoveries {
		if bytes.Contains(line, []byte(r.logs)) {
			v.mayCrashIn(r.name, r.steps, r.weight)
		}
	}
}

func (v *supervisor) mayCrashIn(recovery string, steps int, weight float64) {
	v.count(v.m.at, recovery)
	v.powerMu.Lock()
	defer v.powerMu.Unlock()
	if v.stepsLeft == 0 && v.dice.Float64() < v.crashRate*weight {
		v.recovery, v.stepsLeft = recovery, 1+v.dice.IntN(steps)
	}
}

func (v *supervisor) locked(f func()) {
	v.powerMu.Lock()
	defer v.powerMu.Unlock()
	f()
}

// diskStep decides the outcome of a disk operation. Reads outlast the power: they change nothing, and Raft panics if one fails.
func (v *supervisor) diskStep(o faultfs.Op) error {
	switch o.Kind {
	case faultfs.Open, faultfs.Read, faultfs.ReadDir, faultfs.Size, faultfs.Close:
		return nil
	}
	v.powerMu.Lock()
	defer v.powerMu.Unlock()
	if v.stepsLeft > 0 && !v.off {
		if v.stepsLeft--; v.stepsLeft == 0 {
			v.count(v.m.at, "crash in "+v.recovery)
			v.g.note("%s loses power before %v", v.m.at, o)
			v.off = true
			close(v.lostPower)
		}
	}
	if v.off {
		return errKilled
	}
	if (o.Kind == faultfs.Allocate || o.Kind == faultfs.Rename) && strings.HasPrefix(o.Name, "/cluster/log/") && time.Now().Before(v.fullUntil) {
		v.count(v.m.at, "no space")
		return syscall.ENOSPC
	}
	return nil
}

// order is ignored if the node is down.
func (v *supervisor) order(o outage) bool {
	select {
	case v.orders <- o:
		return true
	default:
		return false
	}
}

// run returns when orders is closed, and leaves the node running. It also returns if the node fails, which fails the test.
func (v *supervisor) run(rng *rand.Rand) {
	m := v.m
	m.fs.Inject(v.diskStep)
	for {
		o, open := outage{lasts: anyDuration(rng, time.Millisecond, time.Second)}, true
		select {
		case o, open = <-v.orders:
		case <-v.lostPower:
		case <-m.done:
		}
		v.locked(func() {
			v.off = v.off || o.crash
			o.crash = v.off
		})
		if !open && !o.crash {
			return
		}
		m.stop <- o.crash
		<-m.done
		v.locked(func() { o.crash, v.off, v.stepsLeft, v.lostPower = v.off, false, 0, make(chan struct{}) })
		if m.ended != nil && (!o.crash || !errors.Is(m.ended, errKilled)) {
			v.g.t.Errorf("%s has exited: %v", m.at, m.ended)
			m.done = nil
			return
		}
		if o.crash {
			m.fs = m.fs.Crash(faultfs.Mixed, rng.Uint64())
		}
		if o.setAside {
			v.interruptSetAside(rng)
		}
		time.Sleep(o.lasts)
		v.locked(func() { v.fullUntil = time.Time{} })
		m.fs.Inject(v.diskStep)
		v.mayCrashIn("startup", startupSteps, 3)
		m.start()
	}
}

// interruptSetAside leaves what a crash between two renames of SetAside does. That function works on the real file system, which has
// the tree but not the logs, so it cannot be interrupted like the other recoveries.
func (v *supervisor) interruptSetAside(rng *rand.Rand) {
	v.count(v.m.at, "crash in setting aside")
	part, names := filepath.Join(v.m.dir, datadir.AsidePrefix+".part"), datadir.SetAsideNames()
	err := os.Mkdir(part, 0o700)
	for _, name := range names[:rng.IntN(len(names)+1)] {
		if e := os.Rename(filepath.Join(v.m.dir, name), filepath.Join(part, name)); !errors.Is(e, fs.ErrNotExist) {
			err = errors.Join(err, e)
		}
	}
	if err != nil {
		v.g.t.Error(err)
	}
	v.m.fs = faultfs.New()
}
