package remote

import (
	"fmt"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/replication"
)

// errorFor returns the error of a change whose response has this status, text and further JSON fields.
func errorFor(status int, text, fields string) error {
	body := fmt.Appendf(nil, `{"error":%q%s}`, text, fields)
	return responseError(replication.Client{Address: "q1:1978"}, status, body)
}

// A proxy's error has no code.
func TestResponsesWithoutCode(t *testing.T) {
	for status, want := range map[int]int{429: cli.ExitNotDone, 502: cli.ExitUnavailable, 504: cli.ExitUnavailable} {
		if got := cli.ExitCode(errorFor(status, "the gateway has failed", "")); got != want {
			t.Errorf("status %d: got the exit code %d, want %d", status, got, want)
		}
	}
}

// TestTextBesideCodeDecidesNothing combines each code with statuses and texts that suggest another.
func TestTextBesideCodeDecidesNothing(t *testing.T) {
	texts := map[int]string{404: "no such endpoint", 409: "this server is starting", 502: "outcome unknown", 503: "no leader"}

	type decisions struct {
		repeats, failsOver bool
		exitCode           int
	}

	for fields, want := range map[string]decisions{
		`"code":"leader_changing","applied":"no"`:     {true, true, cli.ExitNotDone},
		`"code":"no_leader","applied":"no"`:           {true, true, cli.ExitNotDone},
		`"code":"recovering","applied":"no"`:          {false, true, cli.ExitNotDone},
		`"code":"wrong_server","applied":"no"`:        {false, true, cli.ExitNotDone},
		`"code":"unauthenticated","applied":"no"`:     {false, true, cli.ExitNotDone},
		`"code":"unauthenticated","applied":"partly"`: {false, false, cli.ExitNotDone},
		`"code":"not_found","applied":"no"`:           {false, false, cli.ExitNotDone},
		`"code":"new","applied":"no"`:                 {false, false, cli.ExitNotDone},
		`"code":"new"`:                                {false, false, cli.ExitUnavailable},
		`"code":"no_leader","applied":"unknown"`:      {false, false, cli.ExitUnavailable},
		`"code":"no_leader","applied":"new"`:          {false, false, cli.ExitUnavailable},
	} {
		for status, text := range texts {
			err := errorFor(status, text, ","+fields)
			got := decisions{leaderNotReady(t.Context(), err), mayTryAnotherNode(err, false), cli.ExitCode(err)}
			if got != want {
				t.Errorf("%s with %d %q: got %+v, want %+v", fields, status, text, got, want)
			}
		}
	}
}
