//go:build e2e

package system

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/bradfitz/gomemcache/memcache"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
	"qserver/replication/cluster"
)

// leasedLoad is workers that each enqueue a job, run one under a lease and ack it, moving to the next server after an error.
type leasedLoad struct {
	t           *testing.T
	addresses   []string
	producing   atomic.Bool
	last, acks  atomic.Int64
	stored, ran sync.Map // sets of bodies
}

func (l *leasedLoad) work(ctx context.Context, at int) {
	var clients []*memcache.Client
	for _, address := range l.addresses {
		c := memcache.New(address)
		c.Timeout = harness.Timeout // a get that times out leaves its job reserved for the whole lease
		defer c.Close()
		clients = append(clients, c)
	}
	client := func() *memcache.Client { return clients[at%len(clients)] }
	answered := func(err error) bool {
		if err == nil || errors.Is(err, memcache.ErrCacheMiss) {
			return true
		}
		client().Close()
		at++
		time.Sleep(20 * time.Millisecond)
		return false
	}
	for ctx.Err() == nil {
		if body := fmt.Sprint(l.last.Add(1)); l.producing.Load() && answered(client().Set(&memcache.Item{Key: "jobs", Value: []byte(body)})) {
			l.stored.Store(body, true)
		}
		job, err := client().Get("jobs/t=100/lease=600")
		if !answered(err) || job == nil {
			continue
		}
		if _, twice := l.ran.Swap(string(job.Value), true); twice {
			l.t.Errorf("job %s ran twice", job.Value)
		}
		time.Sleep(time.Duration(job.CasID%8) * 5 * time.Millisecond)
		for ctx.Err() == nil && !answered(client().Delete(fmt.Sprint("jobs/id=", job.CasID))) {
		}
		l.acks.Add(1)
	}
}

// testDeploy calls restart for the servers in turn, under load. No job may be lost, repeated, dead or left reserved.
func testDeploy(t *testing.T, servers []*harness.Process, restart func(i int)) {
	l := &leasedLoad{t: t}
	for _, s := range servers {
		l.addresses = append(l.addresses, s.Addr)
	}
	slow := harness.MustDial(t, servers[0].Addr)
	slow.Do("set slow 0 0 3\r\njob\r\n", "STORED")
	slow.WantTaken("slow/n=mine/lease=600", "job")

	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	l.producing.Store(true)
	for i := range 6 {
		wg.Go(func() { l.work(ctx, i) })
	}
	for i := range testmode.Size(12, 3) {
		want := l.acks.Load() + 20
		harness.Eventually(t, "more acks", func() bool { return l.acks.Load() >= want })
		restart(i % len(servers))
	}
	l.producing.Store(false)
	harness.MustDial(t, servers[0].Addr).Do("delete slow/n=mine\r\n", "DELETED")
	for body := range l.stored.Range {
		harness.Eventually(t, fmt.Sprint("a run of job ", body), func() bool {
			_, ran := l.ran.Load(body)
			return ran
		})
	}
	harness.Eventually(t, "no job left, dead or alive", func() bool {
		q := servers[0].State(t, "jobs")
		return q.Items+q.Dead == 0
	})
}

func TestDeployOfCluster(t *testing.T) {
	t.Parallel()
	c := startFragile(t, "5s")
	var servers []*harness.Process
	for _, m := range c.list {
		servers = append(servers, m.Process)
	}
	c.leader() // waits for the election
	testDeploy(t, servers, func(i int) {
		c.list[i].Stop()
		c.list[i].start()
		harness.Eventually(t, "the node to rejoin", func() bool { // under load, its lag is rarely zero
			status, err := c.list[i].status()
			return err == nil && status.Leader != "" &&
				!slices.ContainsFunc(status.Members, func(m cluster.MemberStatus) bool { return !m.Reachable || m.Lag > 500 })
		})
	})
}

func TestDeployOfSingleServer(t *testing.T) {
	t.Parallel()
	s := harness.StartNode(t, "-admin", harness.FreeAddress(t))
	harness.MustRun(t, "set", "-admin", s.HTTP, "*", "max_deliveries=1")
	testDeploy(t, []*harness.Process{s}, func(int) {
		s.Stop()
		s.Start()
	})
}
