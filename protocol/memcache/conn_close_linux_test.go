//go:build !portable

package memcache_test

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"qserver/protocol/memcache"
	"qserver/storage"
)

// A job that a get has removed exists only in its reply.
func TestResetSparesEarlierReplies(t *testing.T) {
	body := repeat("x", 500_000) // more than the client's socket holds
	for _, through := range []string{"leader", "follower"} {
		for transport, encrypted := range map[string]bool{"tcp": false, "tls": true} {
			t.Run(through+"/"+transport, func(t *testing.T) {
				leader, follower := startCluster(t, tcp, func(s *memcache.Server, _ *storage.Options) {
					s.GetMode = memcache.GetRemove
				})
				c := dialHalfCloser(t, map[string]*server{"leader": leader, "follower": follower}[through], encrypted)
				c.send(t, fmt.Sprintf("set big 0 0 %d\r\n%s\r\n", len(body), body))
				readUntil(t, c, "STORED\r\n")

				c.send(t, "get big\r\nset q/bogus 0 0 1 noreply\r\nx\r\n")
				eventually(t, "the get did not run", func() bool { return leader.queue("big").Items == 0 })
				time.Sleep(100 * time.Millisecond) // the client is slow to read

				c.SetReadDeadline(time.Now().Add(waitLimit))
				got, err := io.ReadAll(c)
				if !strings.HasSuffix(string(got), body+"\r\nEND\r\n") {
					t.Errorf("got %d bytes and %v, want the whole job", len(got), err)
				}
			})
		}
	}
}
