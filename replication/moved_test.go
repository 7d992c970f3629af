package replication_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"

	"qserver/replication"
)

// A slave with several addresses takes a snapshot only if none of them has the log that it needs.
func TestSlavePrefersServerWithItsLog(t *testing.T) {
	for name, tt := range map[string]struct {
		logKeep int64 // of the second server; the first one does not know the slave
		want    error
	}{
		"the second has it": {1 << 30, nil},
		"neither has it":    {64 << 10, replication.ErrSnapshotReady},
	} {
		t.Run(name, func(t *testing.T) {
			first := newNode(t, 1, quick()).lead()
			o := quick()
			o.LogKeep = tt.logKeep
			second := newNode(t, 2, o).follow(pipe(first))
			caughtUp(t, first, second)
			slave := newNode(t, 3, quick()).follow(pipe(second))
			caughtUp(t, first, slave)
			slave.halt()

			for range 2 { // the second round releases the log of the first
				churn(t, first.store, "q", 300)
				caughtUp(t, first, second)
				acked(t, first, second)
				if err := second.current().Checkpoint(t.Context()); err != nil {
					t.Fatal(err)
				}
			}

			s := slave.slave()
			s.Dial = nil
			s.Address = first.serveHTTP().Listener.Addr().String() + "," + second.serveHTTP().Listener.Addr().String()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			ended := make(chan error, 1)
			go func() { ended <- s.Run(ctx) }()
			waitFor(t, "the slave has a snapshot or all records", func() bool {
				return len(ended) > 0 || s.Store.Position() == first.store.Position()
			})
			cancel()
			if err := <-ended; !errors.Is(err, tt.want) {
				t.Errorf("Run returned %v, want %v", err, tt.want)
			}
		})
	}
}

func TestOnlyMovedSlavesAreForgotten(t *testing.T) {
	r := newNode(t, 1, quick()).lead().store.Retention()
	for _, name := range []string{"connected", "gone", "moved", "returned"} {
		r.Reads(name, 3)
		r.Retain(name, 1)
	}
	defer r.BeginSending("connected")()

	r.ForgetMoved(func() []string {
		r.Retain("returned", 2) // it was here again while the response was under way
		return []string{"connected", "moved", "returned"}
	})

	var retained []string
	for _, s := range r.Slaves() {
		retained = append(retained, s.Name)
	}
	want := []string{"connected", "gone", "returned"}
	if !slices.Equal(retained, want) {
		t.Errorf("the log is retained for %q, want %q", retained, want)
	}
	if got := slices.Sorted(maps.Keys(r.OutdatedFormats())); !slices.Equal(got, want) {
		t.Errorf("the format is held back by %q, want %q", got, want)
	}
}
