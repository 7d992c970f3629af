package main

import (
	"io"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// The CLI checks an action before its preview, but with -yes the server decides. Both must have the same rules.
func TestDryRunAgreesWithTheAction(t *testing.T) {
	t.Parallel()
	server := harness.StartNode(t, "-admin", harness.FreeAddress(t), "-sync", "never")
	try := func(line string) error {
		return run(t.Context(), append(strings.Fields(line), "-admin", server.HTTP), nil, io.Discard, io.Discard)
	}

	lines := []string{
		"purge q", "purge q -group g", "retries q -now", "retries q -bury", "retries q -delete",
		"move q b -id 1 -filter x", "retries q -bury -id 1 -error x", "move q b -error x",
		"move q b -rate 0.0001", "move q b -rate 2000000", "move q " + strings.Repeat("b", 251),
	}
	commands := []string{
		"move q b", "move q q", "move q b -group-limit 1", "move q q -group-limit 1",
		"redrive q", "redrive q -to b", "redrive q -to q", "redrive q -delete", "redrive q -delete -to b",
	}
	for _, command := range commands {
		for state := range strings.FieldsSeq("ready delayed reserved dead retrying waiting live all") {
			lines = append(lines, command+" -state "+state)
		}
	}

	for _, line := range lines {
		if err := try("put q x"); err != nil {
			t.Fatal(err)
		}

		dry := try(line + " -dry-run")
		action := try(line + " -yes")
		if (dry == nil) != (action == nil) {
			t.Errorf("%s: -dry-run returned %v, and -yes %v; want both or neither to fail", line, dry, action)
		}
	}
}
