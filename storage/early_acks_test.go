package storage_test

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/replica"
)

// An early ack shares the next commit. If none comes, it gets its own after 2 ms, however many acks follow it. Those
// 2 ms begin when the previous such commit ends, so a slow cluster does not commit back to back.
func TestEarlyAcksShareCommits(t *testing.T) {
	const step = 600 * time.Microsecond
	const maxDelay = 2 * time.Millisecond
	const slow = 3 * time.Millisecond
	for name, tt := range map[string]struct {
		steps   []string
		delay   time.Duration   // of each commit
		commits []time.Duration // when each ends
	}{
		"idle":         {[]string{"ack"}, 0, []time.Duration{maxDelay}},
		"only acks":    {[]string{"ack", "ack", "ack", "ack", "ack"}, 0, []time.Duration{maxDelay, 4*step + maxDelay}},
		"shared":       {[]string{"ack", "set", "ack", "", "set"}, 0, []time.Duration{step, 4 * step}},
		"shared, idle": {[]string{"ack", "set", "ack"}, 0, []time.Duration{step, 2*step + maxDelay}},
		"slow commits": {slices.Repeat([]string{"ack"}, 11), slow, []time.Duration{maxDelay + slow, 2 * (maxDelay + slow)}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := &fakeConsensus{delay: tt.delay}
				c := lead(t, cluster, storage.Options{}).NewSession()
				defer c.Close()
				do := func(command string) {
					var err error
					switch name := []byte("q"); command {
					case "set":
						_, err = c.Enqueue(name, storage.PutRequest{Body: []byte("job")})
					case "get":
						_, _, err = c.Reserve(name, storage.ReserveOptions{})
					case "ack":
						err = c.Ack(name, storage.Pick{})
					}
					if err := errors.Join(err, c.Commit()); err != nil {
						t.Fatal(command, err)
					}
				}
				for range tt.steps {
					do("set")
					do("get")
				}
				synctest.Wait()
				var commits []time.Duration
				begin := time.Now()
				cluster.set(func() { cluster.committed = func(replica.Run) { commits = append(commits, time.Since(begin)) } })
				for _, command := range tt.steps {
					do(command)
					time.Sleep(step)
				}
				time.Sleep(5 * maxDelay)
				cluster.set(func() { cluster.committed = nil })
				if !slices.Equal(commits, tt.commits) {
					t.Errorf("commits at %v, want %v", commits, tt.commits)
				}
			})
		})
	}
}
