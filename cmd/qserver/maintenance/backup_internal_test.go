package maintenance

import (
	"strings"
	"testing"

	"qserver/storage/offline"
)

// Snapshots that older releases took under load can lack messages, which only their counters reveal.
func TestDescribeWarnsOfRecount(t *testing.T) {
	for _, recount := range []bool{false, true} {
		text := new(backupSource).describe(offline.SnapshotReport{Recount: recount})
		if strings.Contains(text, "warning") != recount {
			t.Errorf("recount %v: got %q", recount, text)
		}
	}
}
