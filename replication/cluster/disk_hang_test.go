package cluster_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/testmode"
	"qserver/replication/cluster"
)

// A stall lasts for a period from now. If the leader's write stalls, rather than its fsync, the followers are sent
// nothing to store.
var stalls = map[string]func(m *member, period time.Duration){
	"fsync": func(m *member, period time.Duration) {
		free := make(chan struct{})
		m.hang(free)
		time.AfterFunc(period, func() { close(free) })
	},
	"write": func(m *member, period time.Duration) {
		time.AfterFunc(period, m.slowDisk(diskSpeed{latency: period}))
	},
}

func TestLeaderWaitsForItsDiskUnlessOthersWouldDoBetter(t *testing.T) {
	const s, never = time.Second, 0
	for _, tt := range []struct {
		name         string
		leader, a, b time.Duration // how long each disk stalls
		prepare      func(a, b *member)
		exitsBy      time.Duration
	}{
		{name: "all disks stall", leader: 5 * s, a: 5 * s, b: 5 * s},
		{name: "its disk returns last", leader: 14500 * time.Millisecond, a: 8 * s, b: 12 * s},
		{name: "only one follower can store", leader: 8 * s, a: 8 * s},
		{name: "a follower is frozen", leader: 8 * s, prepare: func(a, _ *member) { a.freeze() }},
		{name: "only its disk stalls", leader: 8 * s, exitsBy: 3500 * time.Millisecond},
		{name: "only its disk does not return", leader: 12 * s, a: 5 * s, b: 5 * s, exitsBy: 9500 * time.Millisecond},
		{name: "no disk returns", leader: 33 * s, a: 33 * s, b: 33 * s, exitsBy: 31 * s},
	} {
		for operation, stall := range stalls {
			t.Run(tt.name+"/"+operation, func(t *testing.T) {
				if operation == "write" && tt.name != "all disks stall" && tt.name != "only its disk stalls" {
					testmode.NeedFull(t)
				}
				settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
					elections := g.logged(wonElection)
					g.store("the stores have yet to fsync this")
					if tt.prepare != nil {
						tt.prepare(followers[0], followers[1])
					}
					stall(leader, tt.leader)
					stall(followers[0], tt.a)
					stall(followers[1], tt.b)
					defer time.Sleep(2 * tt.leader) // until the last stalled operation has returned

					stored := make(chan error, 1)
					go func() { stored <- leader.storeMessage(10) }()
					if tt.exitsBy == never {
						err := <-stored
						time.Sleep(5 * s)
						if node, _ := leader.now(); err != nil || node == nil || g.logged(wonElection) != elections {
							t.Errorf("the enqueue returned %v, and the leader has exited or changed", err)
						}
						return
					}

					time.Sleep(tt.exitsBy + time.Millisecond)
					if node, _ := leader.now(); node != nil {
						t.Fatalf("the leader still runs after %v", tt.exitsBy)
					}
					<-leader.done
					if !errors.Is(leader.ended, cluster.ErrDisk) {
						t.Errorf("the leader has ended with %v, want %v", leader.ended, cluster.ErrDisk)
					}
					leader.start()
				})
			})
		}
	}
}

// Overwriting a file needs free space on ZFS and Btrfs.
func TestFailedDiskProbeStopsNoNode(t *testing.T) {
	settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
		var probes atomic.Int64
		for _, follower := range followers {
			follower.fs.Inject(func(op faultfs.Op) error {
				if op.Kind != faultfs.Write || !strings.HasPrefix(op.Name, "/cluster/votes") {
					return nil
				}
				probes.Add(1)
				return syscall.ENOSPC
			})
			defer follower.fs.Inject(nil)
		}

		stalls["write"](leader, 2*time.Second)
		if err := leader.storeMessage(1); err != nil || probes.Load() == 0 {
			t.Errorf("the enqueue returned %v after %d failed probes, want success after some", err, probes.Load())
		}
		g.agree()
	})
}
