package server

import (
	"errors"
	"strings"
	"syscall"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/replication/cluster"
	"qserver/storage"
)

// The systemd unit does not restart a server after ExitData.
func TestAdviceWhenDataIsNotReplaced(t *testing.T) {
	for _, tt := range []struct {
		why    error
		advice string
		code   int
	}{
		{storage.ErrCorrupt, "start the other nodes first", cli.ExitData},
		{cluster.ErrDiverged, "Keep its data directory", cli.ExitUnavailable},
		{errors.Join(cluster.ErrDiverged, syscall.EIO), "Keep its data directory", cli.ExitUnavailable},
		{errors.Join(cluster.ErrDiverged, storage.ErrCorrupt), "start the other nodes first", cli.ExitData},
	} {
		err := cannotRejoinError(tt.why, cluster.ErrNoLeader)
		if code := cli.ExitCode(err); code != tt.code || !strings.Contains(err.Error(), tt.advice) {
			t.Errorf("got %q with exit status %d, want %q with %d", err, code, tt.advice, tt.code)
		}
	}
}
