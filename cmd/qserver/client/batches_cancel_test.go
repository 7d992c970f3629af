package client

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

func TestAwaitRemoval(t *testing.T) {
	refusal := func(status int) error { return &remote.RefusedError{Status: status} }
	for name, tt := range map[string]struct {
		last    apitypes.BatchStatus
		lastErr error
		fails   bool
	}{
		"finished":          {lastErr: refusal(http.StatusNotFound)},
		"callback waits":    {last: apitypes.BatchStatus{ID: 7, Canceled: true}},
		"name reused":       {last: apitypes.BatchStatus{ID: 8, Pending: 5}},
		"no leader returns": {lastErr: refusal(http.StatusServiceUnavailable), fails: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begin := time.Now()
				fetch := func() (apitypes.Batch, error) {
					switch elapsed := time.Since(begin); {
					case elapsed < 2*time.Second:
						return apitypes.Batch{ID: 7, Pending: 60, Canceled: true}, nil
					case elapsed < 4*time.Second:
						return apitypes.Batch{}, refusal(http.StatusMisdirectedRequest)
					}
					return apitypes.Batch{BatchStatus: tt.last}, tt.lastErr
				}

				var out strings.Builder
				_, err := awaitRemoval(t.Context(), apitypes.BatchCancellation{ID: 7, Pending: 100}, fetch, cli.NewProgress(&out))
				if (err != nil) != tt.fails || !strings.Contains(out.String(), "cancel: 40 of 100 (waiting for the server)") {
					t.Errorf("got %v after %q, want an error: %v", err, out.String(), tt.fails)
				}
			})
		})
	}
}

func TestCancelDoesNotWaitForRunningMembers(t *testing.T) {
	batch := apitypes.Batch{ID: 7, Pending: 2, Canceled: true, Stopping: 2}
	if got, want := batchWaitText(&batch), "2 in other queues to stop running"; got != want {
		t.Errorf("the batch waits for %q, want %q", got, want)
	}

	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		fetch := func() (apitypes.Batch, error) { return batch, nil }
		stopping, err := awaitRemoval(ctx, apitypes.BatchCancellation{ID: 7, Pending: 60}, fetch, cli.NewProgress(io.Discard))
		if stopping != 2 || err != nil {
			t.Errorf("got %d running members, %v, want 2", stopping, err)
		}
	})
}

func TestStalledRemovalNamesItsReason(t *testing.T) {
	batch := apitypes.Batch{ID: 7, Pending: 60, Canceled: true, Refusal: "disk full"}
	if got := batchWaitText(&batch); !strings.Contains(got, "disk full") {
		t.Errorf("the batch waits for %q, want the full disk", got)
	}

	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		fetch := func() (apitypes.Batch, error) { return batch, nil }
		_, err := awaitRemoval(ctx, apitypes.BatchCancellation{ID: 7, Pending: 60}, fetch, cli.NewProgress(io.Discard))
		if err == nil || !strings.Contains(err.Error(), "disk full") {
			t.Errorf("got %v, want the full disk", err)
		}
	})
}

func TestCanceledBatchShowsThatMembersRemain(t *testing.T) {
	for pending, want := range map[int64]string{
		0: "the callback to be enqueued",
		2: "2 in other queues (if they stay, cancel again)",
	} {
		batch := apitypes.Batch{State: "aborted", Canceled: true, Pending: pending}
		if got := batchWaitText(&batch); got != want {
			t.Errorf("%d pending: got %q, want %q", pending, got, want)
		}
	}
}
