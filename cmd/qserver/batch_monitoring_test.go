package main

import (
	"fmt"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

func TestMemcachedBatchesAreAuditedAndTheirRefusalIsLogged(t *testing.T) {
	t.Parallel()
	server := harness.StartNode(t, "-admin", harness.FreeAddress(t), "-sync", "never", "-memory", "16MiB")

	var commands strings.Builder
	for i := range 90 { // 5 MiB hold 80 of them
		fmt.Fprintf(&commands, "add hog/callback=%d 0 0 65000\r\n%s\r\n", i, strings.Repeat("c", 65000))
	}
	const refusal = "SERVER_ERROR out of memory storing object (too many unfinished batches)\r\n"
	if got := server.Talk(t, commands.String()+"quit\r\n"); !strings.HasSuffix(got, refusal) {
		t.Errorf("got %q, want the last to be %q", got, refusal)
	}

	server.Talk(t, "delete hog/callback=0/cancel\r\ndelete hog/callback=unknown/cancel\r\nquit\r\n")
	audit := string(server.Fetch(t, "/api/v1/audit"))
	if strings.Count(audit, `"via":"memcached","do":"activate format","queue":"hog"`) != 1 {
		t.Errorf("got %s, want one activation", audit)
	}
	if strings.Count(audit, `"via":"memcached","do":"batch cancel","queue":"hog"`) != 1 {
		t.Errorf("got %s, want one cancellation", audit)
	}
	harness.Eventually(t, "the log names the queue", func() bool { return strings.Contains(server.Output(), "of queue hog take") })
}
