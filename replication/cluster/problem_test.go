package cluster

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"qserver/storage"
)

func TestProblemsOfAllReleases(t *testing.T) {
	for _, tt := range []struct{ sent, code, state string }{
		{`{}`, "", StateOK},
		{`{"problem":"its store is being opened"}`, problemOpening, StateCatchingUp},
		{`{"problem":"its store is still opening"}`, problemOpening, StateCatchingUp},
		{`{"problem":"disk full"}`, problemDiskFull, StateFaulty},
		{`{"problem":"it is shutting down"}`, problemOther, StateFaulty},
		{`{"problem":"reworded","problem_code":"opening"}`, problemOpening, StateCatchingUp},
		{`{"problem":"reworded","problem_code":"disk_full"}`, problemDiskFull, StateFaulty},
		{`{"problem":"of a later release","problem_code":"new"}`, "new", StateFaulty},
	} {
		var p Peer
		if err := json.Unmarshal([]byte(tt.sent), &p.Info); err != nil {
			t.Fatal(err)
		}
		state := new(Node).memberStatus(Member{Address: "follower:1", Voter: true}, &p, "leader:1").State
		if code := p.Info.problem(); code != tt.code || state != tt.state {
			t.Errorf("%s: code %q and state %q, want %q and %q", tt.sent, code, state, tt.code, tt.state)
		}
	}
}

// Releases up to 1.3.0 compare these sentences, so rewording one breaks a cluster of mixed versions.
func TestSentencesThatOlderNodesCompare(t *testing.T) {
	for err, want := range map[error]string{
		storeProblem(nil):   `"problem":"its store is still opening","problem_code":"opening"`,
		storage.ErrDiskFull: `"problem":"disk full","problem_code":"disk_full"`,
	} {
		var i Info
		i.setProblem(err)
		if sent, _ := json.Marshal(i); !strings.Contains(string(sent), want) {
			t.Errorf("sent %s, want %s", sent, want)
		}
	}
	if got := classifyChangeError(errors.New("lost")).Error(); !strings.HasPrefix(got, "outcome unknown") {
		t.Errorf("%q does not begin with: outcome unknown", got)
	}
}
