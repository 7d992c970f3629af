package server

import (
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/replication/cluster"
	"qserver/storage"
)

func TestAdviceWhenDataIsNotReplaced(t *testing.T) {
	for why, advice := range map[error]string{
		storage.ErrDamaged:  "start the other nodes first",
		cluster.ErrDiverged: "Keep its data directory",
	} {
		err := notReplaced(why, cluster.ErrNoLeader)
		if code := cli.ExitCode(err); code != cli.ExitData || !strings.Contains(err.Error(), advice) {
			t.Errorf("got %q with exit status %d, want %q with %d", err, code, advice, cli.ExitData)
		}
	}
}
