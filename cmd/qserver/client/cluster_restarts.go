package client

import (
	"fmt"
	"io"

	"qserver/cmd/qserver/wording"
	"qserver/replication/cluster"
)

// writePendingRestarts prints a warning for each node that awaits a restart, and then the remedy.
func writePendingRestarts(w io.Writer, status *cluster.Status) {
	if len(status.PendingRestarts) == 0 {
		return
	}

	fmt.Fprintln(w)
	for _, node := range status.PendingRestarts {
		fmt.Fprintf(w, "WARNING: %s\n", wording.PendingRestart(node.Address, node.Settings))
	}
	fmt.Fprintln(w, "  Restart one node at a time, and only while qserver cluster succeeds.")
}
