package storage_test

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/offline"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// The model: every queue is a plain list, every rule is spelt out once, nothing is clever. The store must agree with
// it after every step, whatever is done in whatever order, over checkpoints, restarts and promotions of its replica.

type modelMessage struct {
	id         uint64
	position   uint64 // 0, or the step at which it went to the back
	after      uint64 // then the last ID that it went behind
	body       string
	flags, pri uint32
	due        time.Time
	expire     time.Time
	deleteAt   time.Time // the expiry time that its producer chose, if any
	deliveries uint32
	holder     int // session that holds it without a lease or with one; -1: none
	receipt    uint64
	leaseEnd   time.Time
	restored   bool   // its lease has survived a restart, and was not touched since
	err        string // why its last delivery failed

	owner                     *modelOwner
	beside                    uint64 // its receipt, if it runs as a suspect beside other messages
	suspect, joint, overtaken bool

	group string
	limit settings.GroupLimit // its own
	holds bool                // its slot, until it is due

	key        string
	superseded bool   // while it is reserved
	redriven   uint64 // 0, or the last ID before its latest redrive or move

	joined, acked, buried bool // see modelBatch
	canceled              bool // with its batch, while it is reserved
}

// compare orders ready messages.
func (m *modelMessage) compare(o *modelMessage) int {
	return cmp.Or(cmp.Compare(queue.HashGroup(m.group), queue.HashGroup(o.group)), cmp.Compare(m.pri, o.pri),
		cmp.Compare(cmp.Or(m.after, m.id), cmp.Or(o.after, o.id)), cmp.Compare(m.position, o.position))
}

// setExpiry gives a new message the expiry time of its request.
func (m *modelMessage) setExpiry(p storage.PutRequest) {
	m.expire = p.Expire
	if p.DeleteAtExpiry {
		m.deleteAt = p.Expire
	}
}

func (m *modelMessage) deletesAtExpiry() bool {
	return !m.expire.IsZero() && m.expire.Equal(m.deleteAt)
}

func (m *modelMessage) state(now time.Time) string {
	switch {
	case m.receipt != 0:
		return "reserved"
	case m.due.After(now):
		return "delayed"
	}
	return "ready"
}

type model struct {
	bulk    modelBulk
	batches map[storage.BatchName]*modelBatch

	queues  map[string][]*modelMessage
	lists   []map[string][]uint64 // per session and queue: receipts in order
	owners  []*modelOwner         // per session
	dedup   map[string]time.Time
	counts  map[string]*storage.QueueStats
	dead    map[string][]*modelMessage // in the order in which they died
	expired map[string][]*modelMessage // further dead letters, in no order
	limits  map[string]uint32          // deliveries; 0: none
	toBack  map[string]bool            // retry_position
	groups  map[string]*modelGroups

	lastID, positions, versions uint64
}

// modelSessions are those that a step can name. One more does the waiting gets, and the last one skips jobs.
const modelSessions = 3

func newModel() *model {
	m := &model{queues: map[string][]*modelMessage{}, dedup: map[string]time.Time{}, counts: map[string]*storage.QueueStats{},
		dead: map[string][]*modelMessage{}, limits: map[string]uint32{}, toBack: map[string]bool{}, batches: map[storage.BatchName]*modelBatch{},
		expired: map[string][]*modelMessage{}, groups: map[string]*modelGroups{"a": newModelGroups(), "b": newModelGroups()}}
	for range modelSessions + 2 {
		m.lists = append(m.lists, map[string][]uint64{})
		m.owners = append(m.owners, new(modelOwner))
	}
	return m
}

func (m *model) stats(q string) *storage.QueueStats {
	if m.counts[q] == nil {
		m.counts[q] = &storage.QueueStats{}
	}
	return m.counts[q]
}

// lapse ends the leases that have expired.
func (m *model) lapse(now time.Time) {
	var lapsed []*modelMessage
	queueOf := map[*modelMessage]string{}
	for q, all := range m.queues {
		for _, x := range all {
			if x.receipt != 0 && !x.leaseEnd.IsZero() && !x.leaseEnd.After(now) {
				lapsed, queueOf[x] = append(lapsed, x), q
			}
		}
	}
	slices.SortFunc(lapsed, func(a, b *modelMessage) int {
		return cmp.Or(a.leaseEnd.Compare(b.leaseEnd), cmp.Compare(a.receipt, b.receipt))
	})
	for _, x := range lapsed {
		if x.restored { // no attempt
			m.interrupt(queueOf[x], x)
			continue
		}
		m.abandon(queueOf[x], x, "lease ended")
	}
}

// tick lets leases lapse and messages expire.
func (m *model) tick(now time.Time) {
	m.lapse(now)
	for q := range m.queues {
		m.queues[q] = slices.DeleteFunc(m.queues[q], func(x *modelMessage) bool {
			dead := x.receipt == 0 && !x.expire.IsZero() && !x.expire.After(now)
			if dead && x.deletesAtExpiry() {
				m.stats(q).TotalExpired++
			} else if dead {
				x.due, x.expire, x.err, x.holds = time.Time{}, time.Time{}, "expired", false
				m.expired[q] = append(m.expired[q], x)
			}
			return dead
		})
	}
}

// count ends x's delivery.
func (m *model) count(x *modelMessage) {
	x.receipt, x.leaseEnd, x.holder = 0, time.Time{}, -1
	x.deliveries++
}

// interrupt ends x's delivery without an attempt.
func (m *model) interrupt(q string, x *modelMessage) {
	x.receipt, x.leaseEnd, x.holder = 0, time.Time{}, -1
	m.removeSuperseded(q, x, false)
}

// releasedAtOnce is the reason of a release to which no backoff applies. Its error is "released".
const releasedAtOnce = "released at once"

// giveBack ends x's delivery, which is maybe its last. why is what is said of a dead letter that has no error.
func (m *model) giveBack(q string, x *modelMessage, why string) (lives bool) {
	m.count(x)
	if m.limits[q] > 0 && x.deliveries >= m.limits[q] {
		m.die(q, x, strings.TrimSuffix(why, " at once"))
		return false
	}
	reported, backsOff := why == "" || why == "buried", why != releasedAtOnce && m.groups[q].backoff > 0
	return !m.removeSuperseded(q, x, reported || backsOff || x.deliveries > 1)
}

// backoff returns how long x waits after an attempt whose worker has chosen no delay.
func (m *model) backoff(q string, x *modelMessage, ended time.Time) time.Duration {
	if g := m.groups[q]; g.hasBackoff || x.deliveries < 3 {
		return g.backoff
	}
	delay := min(5*time.Second<<min(x.deliveries-3, 10), time.Hour)
	if x.expire.After(ended) {
		delay = min(delay, (x.expire.Sub(ended) / 2).Truncate(time.Millisecond))
	}
	return delay
}

// retry delays x, whose delivery has just ended.
func (m *model) retry(q string, x *modelMessage, due time.Time) {
	x.due, x.holds = due, m.ordered(q, x)
}

// place sends x, which was released, to the back if the command or else the given default says so.
func (m *model) place(q string, x *modelMessage, asked settings.Position, backByDefault bool) {
	back := asked == settings.PositionBack || (asked == 0 && backByDefault)
	if x != nil && !m.ordered(q, x) && back {
		m.positions++
		x.after, x.position = m.lastID, m.positions
	}
}

func (m *model) die(q string, x *modelMessage, why string) {
	m.remove(q, x)
	x.due, x.expire, x.err = time.Time{}, time.Time{}, cmp.Or(x.err, why)
	m.dead[q] = append(m.dead[q], x)
	x.buried = true
}

// kick makes up to n dead letters of a queue ready in another, or its delayed messages, and returns how many.
func (m *model) kick(q, to string, n int, now time.Time) int {
	if len(m.dead[q]) > 0 {
		some := m.dead[q][:min(n, len(m.dead[q]))]
		m.dead[q] = slices.Clone(m.dead[q][len(some):])
		for _, x := range some {
			x.deliveries, x.suspect, x.after, x.position, x.redriven = 0, false, 0, 0, m.lastID
			m.queues[to] = append(m.queues[to], x)
		}
		return len(some)
	}
	delayed := slices.DeleteFunc(slices.Clone(m.queues[q]), func(x *modelMessage) bool { return x.state(now) != "delayed" })
	slices.SortFunc(delayed, func(a, b *modelMessage) int { return cmp.Or(a.due.Compare(b.due), cmp.Compare(a.id, b.id)) })
	delayed = delayed[:min(n, len(delayed))]
	for _, x := range delayed {
		x.due, x.after, x.position, x.redriven = time.Time{}, 0, 0, m.lastID
	}
	return len(delayed)
}

func (m *model) byReceipt(q string, r uint64) *modelMessage {
	for _, x := range m.queues[q] {
		if x.receipt == r && r != 0 {
			return x
		}
	}
	return nil
}

// pick chooses a session's oldest delivery, and uses it up if it has ended. While the list has such a one, a position is ambiguous, so
// it uses the receipt. The index has its own model of that case.
func (m *model) pick(c int, q string) (x *modelMessage, p storage.Pick) {
	list := m.lists[c][q]
	if len(list) == 0 {
		return nil, p
	}
	if slices.ContainsFunc(list, func(r uint64) bool { return m.byReceipt(q, r) == nil || m.byReceipt(q, r).canceled }) {
		p.Receipt = list[0]
	}
	if x = m.byReceipt(q, list[0]); x == nil {
		m.leave(q, list[0])
	}
	return x, p
}

func (m *model) leave(q string, r uint64) {
	for c, lists := range m.lists {
		if slices.Contains(lists[q], r) {
			m.owners[c].replied = max(m.owners[c].replied, r)
		}
		lists[q] = slices.DeleteFunc(slices.Clone(lists[q]), func(o uint64) bool { return o == r })
	}
}

func (m *model) remove(q string, x *modelMessage) {
	m.queues[q] = slices.DeleteFunc(m.queues[q], func(o *modelMessage) bool { return o == x })
}

func (m *model) closeSession(c int) {
	for q, list := range m.lists[c] {
		for _, r := range list {
			if x := m.byReceipt(q, r); x != nil && x.leaseEnd.IsZero() {
				m.abandon(q, x, "connection ended")
			}
		}
	}
	m.owners[c].closed = true
	m.lists[c], m.owners[c] = map[string][]uint64{}, new(modelOwner)
}

// restart follows the end of all sessions, so only leases are left.
func (m *model) restart() {
	for q, all := range m.queues {
		m.groups[q].restart(all)
		for _, x := range all {
			x.restored, x.superseded = x.receipt != 0, m.hasSuccessor(q, x)
		}
	}
	for c := range m.lists {
		m.lists[c] = map[string][]uint64{}
	}
}

// modelOp is one step; which numbers it uses depends on its verb.
type modelOp struct {
	Verb    string
	Queue   string
	Session int
	N       int

	Replica string // one of replicaVerbs
	Records int

	Position settings.Position // of a release

	Group string // of an enqueue
	Limit settings.GroupLimit
	Key   string
}

// modelVerbs are chosen at random.
var modelVerbs = strings.Fields("put put put put putpri putpri putbig add replace delay ttl dedup get get get get lease ack ack ack ackreceipt " +
	"release releaselater touch cas purge peek giveback close sleep sleep checkpoint checkpoint checkpoint restart " +
	"lease lease lease crash handover handover limit fail fail fail bury bury kick kick redrive redrive redrive discard discard return return look look " +
	"get+faillater get+faillater get+cas get+requeue faillater requeue markdead nap nap ballast switchover failover " +
	"ttl revive retryposition ackfailed get+ackfailed get+fail get+release skip skip skip addqueues addqueues retry retry get+retry")

// retryVerbs keep a few messages failing, so that one message gets many records between two checkpoints of the replica.
var retryVerbs = strings.Fields("put put put delay ttl ballast get+faillater get+faillater get+faillater get+faillater get+faillater " +
	"get+cas get+cas get+fail get+fail get+release get+requeue get+bury get+ack lease lease nap nap nap nap nap nap sleep " +
	"ttl revive kick kick redrive discard markdead purge limit look checkpoint switchover failover retryposition get+ackfailed " +
	"get+retry get+retry get+retry")

var (
	_         = testmode.SeedFlag("model.seed")
	modelRuns = flag.Uint64("model.runs", 0, "number of seeds that each model test runs; 0: its default")
)

func genModelOps(seed uint64) []modelOp {
	rng := rand.New(rand.NewPCG(seed, 0))
	pick := func(items []string) string { return items[rng.IntN(len(items))] }
	verbs, queues := modelVerbs, []string{"a", "b"}
	if seed%2 == 0 {
		verbs, queues = retryVerbs, []string{"a", "a", "a", "b"}
	}
	ops := make([]modelOp, 60+rng.IntN(40))
	for i := range ops {
		ops[i] = modelOp{Verb: pick(verbs), Queue: pick(queues), Session: rng.IntN(modelSessions), N: rng.IntN(6), Replica: pick(replicaVerbs),
			Records: rng.IntN(6), Position: settings.Position(rng.IntN(3))}
	}
	return ops
}

func TestModel(t *testing.T) { testModel(t, modelRun{}) }

func testModel(t *testing.T, setup modelRun) {
	first := testmode.Seed(t)
	for i := range cmp.Or(*modelRuns, testmode.Size[uint64](100, 6)) {
		if ops := genModelOps(first + i); playModel(t, setup, ops) != nil {
			ops, err := shrinkModel(t, setup, ops)
			t.Fatalf("-model.seed %d: %v\nafter %v", first+i, err, ops)
		}
	}
}

func playModel(t *testing.T, r modelRun, ops []modelOp) (err error) {
	dir := t.TempDir()
	defer os.RemoveAll(dir)
	synctest.Test(t, func(*testing.T) { err = runModel(&r, dir, ops) })
	for _, store := range []string{"a", "b"} { // rows that were left behind show only here
		if err == nil {
			var report offline.CheckReport
			if report, err = offline.Check(filepath.Join(dir, store), nil); len(report.Problems) > 0 {
				err = fmt.Errorf("check of store %s: %+v", store, report.Problems)
			}
		}
	}
	return err
}

// shrinkModel removes from ops, which fail, the steps that the failure does not need.
func shrinkModel(t *testing.T, setup modelRun, ops []modelOp) ([]modelOp, error) {
	err := playModel(t, setup, ops)
	try := func(fewer []modelOp) {
		if e := playModel(t, setup, fewer); e != nil {
			ops, err = fewer, e
		}
	}
	for _, n := range []int{16, 4, 1, 1} {
		for end := len(ops); end >= n; end -= n {
			try(slices.Delete(slices.Clone(ops), end-n, end))
		}
	}
	for i := range ops {
		lagging := slices.Clone(ops)
		lagging[i].Replica = "lag"
		try(lagging)
	}
	return ops, err
}
