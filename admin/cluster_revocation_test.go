package admin_test

import (
	"net/http"
	"testing"
	"testing/synctest"

	"qserver/admin"
)

func TestLogoutBeforeTheLeaderResponds(t *testing.T) {
	// This is how the proxy to the leader ends a canceled request.
	slowLeader := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		<-r.Context().Done()
		http.Error(w, "the leader is not responding", http.StatusBadGateway)
	})

	for _, tt := range []struct {
		method, path string
		want         int
	}{
		{"GET", "/api/v1/events", http.StatusUnauthorized},
		{"GET", "/api/v1/queues", http.StatusUnauthorized},
		{"POST", "/api/v1/queues/q/pause", http.StatusBadGateway}, // it may have taken effect
	} {
		synctest.Test(t, func(t *testing.T) {
			follower := &sessionNode{Server: &admin.Server{Accounts: users{"bob": "all=*"}, Cluster: &fakeCluster{slowLeader}}}
			defer follower.Close()
			cookie := follower.login(t, "bob")

			status := make(chan int)
			go func() { status <- follower.ask(t, tt.method, tt.path, cookie) }()
			synctest.Wait()
			follower.ask(t, "POST", "/logout", cookie)

			if got := <-status; got != tt.want {
				t.Errorf("%s %s during a logout: got status %d, want %d", tt.method, tt.path, got, tt.want)
			}
		})
	}
}
