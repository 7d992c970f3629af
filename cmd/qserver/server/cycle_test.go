package server_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"

	"qserver/cmd/qserver/server"
	"qserver/e2e/support/harness"
	"qserver/replication"
)

func TestReplicationCycleIsNamed(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 2, 3} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			t.Parallel()
			var addresses []string
			for range size {
				addresses = append(addresses, harness.FreeAddress(t))
			}
			var running sync.WaitGroup
			defer running.Wait()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			for i, address := range addresses {
				host, port, _ := net.SplitHostPort(addresses[(i+1)%size])
				s := newServer(t, server.Options{}, "-admin", address, "-sid", fmt.Sprint(i+1), "-mhost", host, "-mport", port)
				running.Go(func() { s.Run(ctx) })
			}
			want := "replication cycle: this server follows " + strings.Join(append(addresses[1:], addresses[0]), ", which follows ") + ", which is this server"
			c := replication.Client{Address: addresses[0]}
			for uri, method := range map[string]string{"/readyz": http.MethodGet, replication.PromotePath + "?force=true": http.MethodPost} {
				harness.Eventually(t, uri+" names the cycle", func() bool {
					_, body, _ := c.Ask(ctx, method, uri, nil, 4096)
					return strings.Contains(string(body), want)
				})
			}
		})
	}
}
