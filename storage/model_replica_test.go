package storage_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/internal/wallclock"
	"qserver/storage"
	"qserver/storage/replica"
	"qserver/storage/ulog"
)

// modelReplica is the slave, or the cluster follower, of a modelRun. It receives records late and in pieces, checkpoints and restarts on
// its own schedule, and has a window of 1. Records therefore meet messages that only one of the two stores has in memory.
type modelReplica struct {
	dir string
	s   *storage.Store

	clockShift time.Duration // how wrong its system clock is; corrected before a promotion

	mu      sync.Mutex    // guards the fields below
	backlog []replica.Run // written by the master, and not yet delivered
	end     ulog.Position // of the last run that was added
}

// replicaVerbs are what the replica does after a step of its master.
var replicaVerbs = strings.Fields("all all all all all all lag lag lag lag lag lag some some some some " +
	"checkpoint checkpoint checkpoint partial partial during during during restart crash peek peek " +
	"ahead ahead behind heartbeat heartbeat")

func (p *modelReplica) add(run replica.Run) {
	p.mu.Lock()
	defer p.mu.Unlock()
	run.Records = bytes.Clone(run.Records)
	p.backlog, p.end = append(p.backlog, run), run.End
}

// fetch adds the master's new records to the backlog, one run for each.
func (p *modelReplica) fetch(master *storage.Store) error {
	if err := master.Sync(); err != nil {
		return err
	}
	stream, err := master.OpenStream("2", p.end)
	if err != nil {
		return err
	}
	defer stream.Close()
	for {
		after := stream.Position()
		records, n, end, err := stream.Append(nil, 1)
		if err != nil || n == 0 {
			master.Retention().Retain("2", after.LSN)
			return err
		}
		p.add(replica.Run{Records: records, After: after, End: end})
	}
}

// deliver applies the first n runs of the backlog as one batch.
func (p *modelReplica) deliver(n int) error {
	p.mu.Lock()
	runs := p.backlog[:min(n, len(p.backlog))]
	p.backlog = p.backlog[len(runs):]
	p.mu.Unlock()
	if len(runs) == 0 {
		return nil
	}
	var records []byte
	for _, run := range runs {
		records = append(records, run.Records...)
	}
	var b replica.Batch
	if err := b.Decode(records, runs[0].After, runs[len(runs)-1].End); err != nil {
		return err
	}
	return p.s.ApplyMaster(&b)
}

// modelNode is a member of a fake cluster with a clock of its own.
type modelNode struct {
	*fakeConsensus
	clock *wallclock.Clock
}

func (n modelNode) Clock() *wallclock.Clock { return n.clock }

// tellTime gives the replica the time of its master, or of the majority.
func (r *modelRun) tellTime() {
	clock := r.replica.s.Clock()
	if r.cluster == nil {
		clock.NoteHeartbeat(time.Now())
		return
	}
	clock.SetMajority(time.Now(), time.Now())
	clock.SetDoubted(false)
}

// shiftReplica makes the replica's system clock wrong by d.
func (r *modelRun) shiftReplica(d time.Duration) {
	if r.cluster != nil { // a real node never trusts its clock without the majority's time
		r.tellTime()
	}
	r.replica.clockShift = d
	r.replica.s.Clock().Shift(d)
}

func (r *modelRun) openReplica() (err error) {
	o := r.options()
	o.Window = 1
	if r.cluster == nil {
		o.Master = testMaster
		o = storage.WithClockShift(o, r.replica.clockShift)
	} else {
		node := modelNode{r.cluster, new(wallclock.Clock)}
		node.clock.Shift(r.replica.clockShift)
		node.clock.SetDoubted(r.replica.clockShift != 0)
		o.Consensus = node
	}
	s, err := storage.Open(r.replica.dir, o)
	if err == nil {
		r.replica.s = s
		r.stress(s)
	}
	return err
}

// collect brings the backlog up to date. A cluster's leader does that itself, whenever it commits.
func (r *modelRun) collect() error {
	synctest.Wait()
	if r.cluster != nil {
		return nil
	}
	return r.replica.fetch(r.s)
}

func (r *modelRun) stepReplica(op modelOp) error {
	if err := r.collect(); err != nil {
		return err
	}
	p := r.replica
	switch op.Replica {
	case "all":
		return p.deliver(math.MaxInt)
	case "some":
		return p.deliver(1 + op.Records)
	case "checkpoint":
		return p.s.Checkpoint(context.Background())
	case "partial": // the tree stops some records short of the index
		return storage.CheckpointAround(p.s, uint64(op.Records), func() error { return nil })
	case "during": // records arrive while the checkpoint is writing
		return storage.CheckpointAround(p.s, 0, func() error { return errors.Join(p.deliver(1+op.Records), storage.RunTimers(p.s)) })
	case "peek": // refills the window
		c := p.s.NewSession()
		defer c.Close()
		_, _, err := c.Peek([]byte(op.Queue))
		return err
	case "ahead":
		r.shiftReplica(2 * time.Hour)
	case "behind":
		r.shiftReplica(-2 * time.Hour)
	case "heartbeat":
		r.tellTime()
	case "restart":
		return errors.Join(p.s.Close(), r.openReplica())
	case "crash":
		return errors.Join(storage.Abandon(p.s), r.openReplica())
	}
	return nil
}

// promote exchanges the roles of the two stores. After a failover, the old master has crashed and restarts as the replica.
func (r *modelRun) promote(failover bool) error {
	var err error
	if failover {
		err = r.s.SaveLeases()
	} else {
		err = r.s.StepDown(testMaster)
	}
	p := r.replica
	if err = errors.Join(err, r.collect(), p.deliver(math.MaxInt)); err != nil {
		return err
	}
	r.shiftReplica(0)
	r.s, p.s, r.dir, p.dir = p.s, r.s, p.dir, r.dir
	if failover {
		if err := errors.Join(storage.Abandon(p.s), r.openReplica()); err != nil {
			return err
		}
	}
	return r.lead(failover)
}

// compareReplica holds the counts of a replica that has every record against its master's.
func (r *modelRun) compareReplica() error {
	p := r.replica
	if err := errors.Join(countsError(p.s), storage.CheckIndex(p.s)); err != nil || p.s.Position() != r.s.Position() {
		return err
	}
	for _, q := range []string{"a", "b"} {
		got, _ := p.s.Queue([]byte(q))
		want, _ := r.s.Queue([]byte(q))
		if r.cluster != nil && storage.Staged(r.s) != r.s.AppliedLSN() { // acks that were answered early
			continue
		}
		for _, st := range []*storage.QueueStats{&got, &want} { // a replica reserves nothing, and may see a due time late
			st.Ready, st.Delayed, st.Reserved, st.Age, st.Activity, st.Health = 0, 0, 0, 0, storage.Activity{}, storage.Health{}
		}
		if got != want {
			return fmt.Errorf("replica's queue %s:\n got %+v\nwant %+v", q, got, want)
		}
	}
	return nil
}

// TestModelOfColdMessages sends every kind of record to a message that only one store has in memory, then a second record, then promotes
// the replica. The random model reaches these cases too, but rarely.
func TestModelOfColdMessages(t *testing.T) {
	op := func(verb string, n int, replica string) modelOp {
		return modelOp{Verb: verb, Queue: "a", N: n, Replica: replica, Records: 1}
	}
	starts := map[string][]modelOp{
		"ready":            {op("put", 0, "all"), op("nap", 0, "restart")},
		"cold on master":   {op("put", 0, "all"), op("restart", 0, "all")},
		"behind a backlog": {op("put", 0, "all"), op("ttl", 3, "all"), op("ttl", 3, "checkpoint"), op("get+ack", 0, "all")},
		"delayed":          {op("delay", 5, "all"), op("nap", 0, "restart")},
		"retried":          {op("put", 0, "all"), op("nap", 0, "restart"), op("get+faillater", 1, "all"), op("nap", 2, "lag")},
		"came due":         {op("delay", 1, "all"), op("sleep", 3, "restart"), op("put", 0, "lag"), op("get+faillater", 0, "lag")},
	}
	changes := []modelOp{op("get+release", 0, ""), op("get+fail", 0, ""), op("get+cas", 1, ""), op("get+cas", 5, ""),
		op("get+faillater", 0, ""), op("get+faillater", 5, ""), op("get+requeue", 1, ""), op("get+bury", 0, ""), op("get+ack", 0, ""),
		op("lease", 5, ""), op("kick", 1, ""), op("redrive", 1, ""), op("redrive", 2, ""), op("discard", 2, ""), op("markdead", 0, ""),
		op("purge", 0, ""), op("sleep", 3, ""), op("get+retry", 0, ""), op("get+retry", 5, "")}
	rng := rand.New(rand.NewPCG(testmode.Seed(t), 0))
	for i, name := range slices.Sorted(maps.Keys(starts)) {
		for j, first := range changes {
			if testmode.Reduced() && j%len(starts) != i { // each change with one of the starts
				continue
			}
			for run := range cmp.Or(*modelRuns, testmode.Size[uint64](3, 1)) {
				ops := slices.Clone(starts[name])
				for _, change := range []modelOp{first, changes[rng.IntN(len(changes))]} {
					change.Replica = "all"
					ops = append(ops, change, op("nap", rng.IntN(3), []string{"peek", "peek", "partial", "during", "lag"}[rng.IntN(5)]))
				}
				cluster := []*fakeConsensus{nil, {}}[(j+int(run))%2] // a follower reads cold messages, and a slave does not
				if err := playModel(t, modelRun{cluster: cluster}, ops); err != nil {
					t.Fatalf("%s, in a cluster %v: %v\nafter %v", name, cluster != nil, err, ops)
				}
			}
		}
	}
}

// These cases need too many steps in a row for the random model to find them in a test run.
func TestModelOfKnownCases(t *testing.T) {
	for name, script := range map[string]string{
		"a retry fails twice while it is cold": "put 0 all, nap 0 restart, get+faillater 0 all, nap 1 lag, get+faillater 5 checkpoint, " +
			"nothing 0 all, nap 2 lag",
		"a slave's clock is ahead": "delay 5 all, dedup 0 all, nothing 0 ahead, sleep 2 checkpoint, switchover 0 lag, dedup 0 lag",
		"a slave starts with its clock ahead": "delay 5 all, dedup 0 all, nothing 0 ahead, nothing 0 crash, sleep 2 restart, " +
			"switchover 0 lag, dedup 0 lag",
		"a former master's clock is ahead": "delay 5 all, dedup 0 all, switchover 0 ahead, sleep 2 checkpoint, switchover 0 lag, dedup 0 lag",
		"a cold message gets a later TTL":  "put 0 all, ttl 3 all, nap 0 checkpoint, get+ack 0 all, get+cas 5 all, switchover 0 lag, sleep 3 lag",
		"a late retry hides the lane of a cold message": "putpri 5 all, delay 1 all, delay 5 all, nap 0 restart, get+faillater 0 lag, " +
			"sleep 2 restart, nothing 0 all, get+ack 0 checkpoint, nothing 0 all",
	} {
		var ops []modelOp
		for step := range strings.SplitSeq(script, ", ") {
			op := modelOp{Queue: "a"}
			if _, err := fmt.Sscan(step, &op.Verb, &op.N, &op.Replica); err != nil {
				t.Fatal(err)
			}
			ops = append(ops, op)
		}
		if err := playModel(t, modelRun{}, ops); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
