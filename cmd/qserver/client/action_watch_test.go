package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

func TestWatchThroughAnOutage(t *testing.T) {
	down := cli.WithCode(cli.ExitUnavailable, errors.New("down"))
	for _, tt := range []struct {
		err        error
		outage     time.Duration
		interrupts int
		want       string
	}{
		{down, time.Minute, 0, "served GET"},
		{&remote.RefusedError{Status: http.StatusServiceUnavailable}, time.Minute, 0, "3 of 10 (waiting for the server)"},
		{&remote.RefusedError{Status: http.StatusNotFound, Text: "gone"}, time.Second, 0, "3 of 10: gone"},
		{down, time.Hour, 0, "was not canceled"},
		{down, 5 * time.Second, 1, "served DELETE"},
		{down, 5 * time.Second, 2, "was not canceled"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var out strings.Builder
			began, interrupts := time.Now(), make(chan os.Signal, 2)
			for range tt.interrupts {
				interrupts <- os.Interrupt
			}
			action := apitypes.Action{Done: 3, Left: 7}
			send := func(_ context.Context, method, _ string, _, _ any) error {
				if time.Since(began) < tt.outage {
					return tt.err
				}
				fmt.Fprintln(&out, "served", method)
				action.Ended = true
				return nil
			}
			fmt.Fprintln(&out, actionWatcher{send: send, progress: cli.NewProgress(&out), interrupts: interrupts}.watch(t.Context(), "redrive", &action))
			if !strings.Contains(out.String(), tt.want) {
				t.Errorf("%+v: got %s", tt, &out)
			}
		})
	}
}
