package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// The commands that a purge's preview offers must move exactly its selection, and bring it back.
func TestPurgeOffersAMoveThatCanBeUndone(t *testing.T) {
	t.Parallel()
	server := harness.StartNode(t, "-admin", harness.FreeAddress(t), "-sync", "never")
	qserver := func(args ...string) (advice string) {
		t.Helper()
		var stdout, stderr strings.Builder
		if err := run(t.Context(), args, nil, &stdout, &stderr); err != nil {
			t.Fatalf("%q: %v", args, err)
		}
		if strings.Contains(stdout.String(), "qserver move") {
			t.Errorf("%q printed advice to standard output: %s", args, &stdout)
		}
		return stderr.String()
	}
	wantState := func(queue string, ready, delayed int64) {
		t.Helper()
		if got := server.State(t, queue); int64(got.Ready) != ready || int64(got.Delayed) != delayed {
			t.Errorf("%s: got %+v, want %d ready and %d delayed", queue, got, ready, delayed)
		}
	}

	server.Talk(t, "add c/callback=b 0 0 1\r\nc\r\nquit\r\n")
	for queue, selectors := range map[string]string{
		"whole": "", "group": "-group g", "batch": "-batch c:b", "search": "-search ANN -ignore-case",
	} {
		server.Talk(t, strings.ReplaceAll("add Q/group=g/join=c:b/key=k 0 0 3\r\nann\r\n"+
			"set Q/group=g/join=c:b/delay=3600 0 0 3\r\nann\r\nquit\r\n", "Q", queue))
		var bystanders int64
		if selectors != "" {
			server.Talk(t, "set "+queue+" 0 0 3\r\nbob\r\nquit\r\n")
			bystanders = 1
		}

		preview := qserver(append([]string{"purge", queue, "-dry-run", "-admin", server.HTTP}, strings.Fields(selectors)...)...)
		var moves [][]string
		for _, match := range regexp.MustCompile(`(?m)^  qserver (move .*)`).FindAllStringSubmatch(preview, -1) {
			move := strings.Fields(match[1])
			if !slices.Contains(move, server.HTTP) {
				t.Fatalf("%q does not name the purge's server", move)
			}
			moves = append(moves, append(move, "-yes"))
		}

		if len(moves) != 4 || !strings.Contains(preview, "maintain on "+queue+".held") {
			t.Fatalf("got %q, want the permission, and two moves in each direction", preview)
		}

		for _, move := range moves[:2] {
			qserver(move...)
		}
		wantState(queue, bystanders, 0)
		wantState(queue+".held", 1, 1)

		for _, move := range moves[2:] {
			qserver(move...)
		}
		wantState(queue, 1+bystanders, 1)
	}
}
