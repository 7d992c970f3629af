package server_test

import (
	"net/http"
	"testing"

	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
	"qserver/replication"
)

func TestOldMasterForgetsSlaveThatFollowsTheNewOne(t *testing.T) {
	t.Parallel()
	old := servertest.Start(t, "-sid", "1")
	successor := servertest.Start(t, slaveOf(old)...)
	other := servertest.Start(t, append(slaveOf(old), "-sid", "3")...)
	awaitFollowing(t, successor)
	awaitFollowing(t, other)

	follow := replication.FollowPath + "?master=" + successor.AdminAddr()
	must(t, askServer(t, old, http.MethodPost, follow, new(any)))
	must(t, askServer(t, other, http.MethodPost, follow, new(any)))

	harness.Eventually(t, "the old master lists no slave", func() bool {
		var status struct{ Slaves []any }
		must(t, askServer(t, old, http.MethodGet, replication.StatusPath, &status))
		return len(status.Slaves) == 0
	})
}
