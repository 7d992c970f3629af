package cluster_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"qserver/replication/cluster"
	"qserver/storage"
)

// A corrupt leader must outwait the election of its successor, however long the cluster's timeout is.
func TestAwaitOthersOutlastsAnElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 12 * time.Second
		g := newGroup(t, 3, storage.SyncAlways, 1, func(m *member) { m.timeout = timeout })
		time.Sleep(10 * timeout)
		damaged := g.leader()
		damaged.end(true)
		o := cluster.Options{Address: damaged.at, Peers: g.addresses(), Secret: []byte("secret"), Timeout: timeout, Dial: g.wires.dialer(damaged.at)}
		if err := cluster.AwaitOthers(t.Context(), o); err != nil {
			t.Fatal(err)
		}
		g.leader().end(true)
		if err := cluster.AwaitOthers(t.Context(), o); !errors.Is(err, cluster.ErrNoLeader) {
			t.Errorf("with a minority left: got %v, want ErrNoLeader", err)
		}
	})
}
