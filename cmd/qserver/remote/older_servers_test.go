package remote

import (
	"errors"
	"fmt"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/replication"
)

// responsesOf17 are errors as release 1.7 sends them.
var responsesOf17 = []struct {
	status       int
	text, fields string
	want         string // code and applied
}{
	{503, "recovery", "", "recovering no"},
	{503, "no leader", "", "leader_changing no"},
	{409, "this server is starting", "", "leader_changing no"},
	{503, "no leader: qserver cluster shows why", "", "no_leader no"},
	{421, "read-only: this is a slave of a:1", "", "wrong_server no"},
	{503, "disk full", "", "unavailable no"},
	{502, "the leader is not responding: EOF", "", "failed unknown"},
	{503, "outcome unknown: this server is no longer the cluster's leader", "", "unavailable unknown"},
	{503, "line 2: disk full; the messages before it are stored", `,"ids":[1]`, "unavailable partly"},
	{409, "the messages have changed: 1 match now", `,"count":1`, "selection_outdated no"},
	{400, "invalid action: the selection has expired, or is for another queue, state or filter, or was lost in a " +
		"restart or failover; nothing was changed; select the messages again", "", "selection_outdated no"},
	{400, `unknown state "new"; use ready, delayed, reserved or dead`, "", "unsupported no"},
	{404, "no such endpoint: /api/v1/openapi.yaml lists the endpoints", "", "unsupported no"},
	{404, `there is no queue "outcome unknown"`, "", "not_found no"},
	{400, `do is "selection has expired"; it can be redrive, move, delete, release, bury or purge`, "", "invalid no"},
}

// errorFor returns the error of a change whose response has this status, text and further JSON fields.
func errorFor(status int, text, fields string) error {
	body := fmt.Appendf(nil, `{"error":%q%s}`, text, fields)
	return responseError(replication.Client{Address: "q1:1978"}, "/api/v1/marks", status, body)
}

func TestResponsesWithoutCode(t *testing.T) {
	for _, tt := range responsesOf17 {
		refused, _ := errors.AsType[*RefusedError](errorFor(tt.status, tt.text, tt.fields))
		if got := refused.Code + " " + refused.Applied; got != tt.want {
			t.Errorf("%d %s: got %q, want %q", tt.status, tt.text, got, tt.want)
		}
	}
}

// TestTextBesideCodeDecidesNothing combines each code with every text that has a meaning without one.
func TestTextBesideCodeDecidesNothing(t *testing.T) {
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
		for _, old := range responsesOf17 {
			err := errorFor(old.status, old.text, ","+fields)
			got := decisions{leaderNotReady(t.Context(), err), mayTryAnotherNode(err, false), cli.ExitCode(err)}
			if got != want {
				t.Errorf("%s with %d %q: got %+v, want %+v", fields, old.status, old.text, got, want)
			}
		}
	}
}
