package memcache_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"qserver/protocol/memcache"
	"qserver/storage"
)

// lateLeader is a cluster that has no leader for the first command only.
type lateLeader struct {
	member
	asked atomic.Bool
}

func (l *lateLeader) Connect(ctx context.Context, client memcache.Client) (net.Conn, bool, error) {
	if !l.asked.Swap(true) {
		return nil, true, errors.New("no leader")
	}
	return l.member.Connect(ctx, client)
}

func TestNoJobOvertakesOneThatIsResent(t *testing.T) {
	for _, options := range []string{"group=g,group_limit=ordered", "group=g", "key=k"} {
		clusterBubble(t, nil, func(t *testing.T, leader, _ *server) {
			cluster := leader.Cluster.(member).fakeCluster
			follower := start(t, pipes, func(s *memcache.Server, o *storage.Options) {
				s.Cluster, o.Master = &lateLeader{member: member{cluster, s}}, "127.0.0.1:1"
			})
			pipeline := "ms q/dedup=1 1 L" + options + "\r\n1\r\nms q/dedup=2 1 L" + options + "\r\n2\r\n"
			c := follower.dial()
			c.send(pipeline)
			c.line()
			c = follower.dial()
			c.do(pipeline, "HD\r\nHD\r\n")
			if options == "key=k" {
				c.do("mg q v\r\n", "VA 1\r\n2\r\n")
			} else {
				c.do("mg q v\r\n", "VA 1\r\n1\r\n")
			}
		})
	}
}

func TestWhichTemporaryErrorsClose(t *testing.T) {
	for reason, configure := range map[string]func(*memcache.Server, *storage.Options){
		"read-only":      func(_ *memcache.Server, o *storage.Options) { o.Master = "127.0.0.1:1" },
		"too few slaves": func(_ *memcache.Server, o *storage.Options) { o.MinSlaves, o.RefuseDegraded = 1, true },
	} {
		bubble(t, configure, func(t *testing.T, s *server) {
			s.dial().send("set q 0 0 1\r\nx\r\n")
			sleep(600) // the server stops waiting for slaves
			c := s.dial()
			for _, command := range []string{"set q/group=g/dedup=1 0 0 1", "ms q/group=g 1", "ms q/dedup=1 1", "ms q/group=g/dedup=1 1"} {
				c.send(command + "\r\nx\r\n")
				if got := c.line(); !strings.HasPrefix(got, "SERVER_ERROR "+reason) {
					t.Fatalf("%s: got %q, want %q", command, got, reason)
				}
			}
			c.wantEnd()
		})
	}
}
