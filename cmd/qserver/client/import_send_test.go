package client

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"qserver/cmd/qserver/cli"
)

func TestImportOutlastsASilentServer(t *testing.T) {
	const never = time.Hour
	for name, test := range map[string]struct {
		first, later, want time.Duration // how long the requests take, and the whole
		fails              bool
	}{
		"a frozen node is left":   {first: never, want: 10 * time.Second},
		"a slow one gets through": {first: 15 * time.Second, later: 15 * time.Second, want: 25 * time.Second},
		"the wait ends":           {first: never, later: never, want: 640 * time.Second, fails: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			im := &importer{bulkCommand: &bulkCommand{stderr: io.Discard}, serverResponded: true}
			start, takes := time.Now(), test.first
			err := im.outlastFailover(t.Context(), func(ctx context.Context) error {
				select {
				case <-time.After(takes):
					return nil
				case <-ctx.Done():
					takes = test.later
					return cli.WithCode(cli.ExitUnavailable, ctx.Err())
				}
			})

			if took := time.Since(start); took != test.want || (err != nil) != test.fails {
				t.Errorf("%s: got %v after %v, want fails=%v after %v", name, err, took, test.fails, test.want)
			}
		})
	}
}
