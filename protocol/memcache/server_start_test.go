package memcache

import (
	"sync"
	"testing"
)

// A reload or a status request can arrive before the goroutine that calls Serve has run. The race detector checks the order.
func TestConnectionsAreListedDuringStart(t *testing.T) {
	var s Server
	var wg sync.WaitGroup
	wg.Go(s.StopAccepting)
	wg.Go(func() {
		if n := len(s.Connections()) + s.RenewUsers(); n != 0 {
			t.Errorf("a new server reports %d connections", n)
		}
	})
	wg.Wait()
}
