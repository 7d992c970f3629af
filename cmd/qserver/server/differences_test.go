package server_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
)

func TestNodeThatDiffersIsReportedButHealthy(t *testing.T) {
	t.Parallel()
	secret := filepath.Join(t.TempDir(), "secret")
	must(t, os.WriteFile(secret, []byte(strings.Repeat("secret", 8)), 0o600))
	peers := []string{harness.FreeAddress(t), harness.FreeAddress(t)}

	configFile := filepath.Join(t.TempDir(), "qserver.yaml")
	must(t, os.WriteFile(configFile, nil, 0o600))

	var nodes []*servertest.Server
	for i, flags := range [][]string{{"-sync", "always", "-max-item-size", "1MiB"}, {"-max-item-size", "1024KiB"}} {
		flags = append(flags, "-cluster", strings.Join(peers, ","), "-cluster-listen", peers[i],
			"-cluster-secret-file", secret, "-cluster-timeout", "3s", "-config", configFile)
		nodes = append(nodes, servertest.Start(t, flags...))
	}
	awaitFormed(t, nodes, "")
	awaitWritable(t, nodes)

	leader, followers := byRole(t, nodes)
	follower, value, leaderValue := peers[1], "enqueue", "always"
	if leader == nodes[1] {
		follower, value, leaderValue = peers[0], leaderValue, value
	}

	text := fmt.Sprintf("-sync is %s, but %s on the leader", value, leaderValue)
	awaitText(t, followers[0], "/api/v1/summary", `"kind":"differs"`)
	wantOutput(t, followers[0], "cluster", "WARNING: "+follower+" differs from the leader .*:\n  "+text+"\n\nThe leader may")
	wantOutput(t, followers[0], "cluster -json", `"leader_value":"`+leaderValue+`".*"healthy":true`)
	wantOutput(t, followers[0], "top", follower+" differs from the leader .*: "+text+"\n")

	series := fmt.Sprintf(`qserver_node_differs{leader_value=%q,name="sync",server=%q,value=%q}`,
		leaderValue, follower, value)
	if got := metric(t, leader, series); got != 1 {
		t.Errorf("%s is %v, want 1", series, got)
	}

	t.Run("pending restart", func(t *testing.T) {
		// The first node's flag overrides the file's sync.
		must(t, os.WriteFile(configFile, []byte("sync: always\n"), 0o600))
		pending := `"pending_restarts":[{"address":"` + peers[1] + `","settings":["sync"]}]`
		awaitText(t, nodes[0], "/api/v1/cluster", pending)

		const warning = " needs a restart to apply its changed settings: sync\n"
		wantOutput(t, nodes[0], "cluster", "WARNING: "+peers[1]+warning)
		wantOutput(t, nodes[0], "cluster -json", `"pending_restarts".*"healthy":true`)
		wantOutput(t, nodes[1], "status", "this server"+warning)

		must(t, os.WriteFile(configFile, nil, 0o600))
		awaitText(t, nodes[0], "/api/v1/cluster", `on the leader"}]}`) // nothing follows the differences
	})
}
