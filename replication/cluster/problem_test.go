package cluster

import (
	"encoding/json"
	"net/http/httptest"
	"strings"
	"testing"

	"qserver/storage"
)

func TestStateFollowsFromProblemCode(t *testing.T) {
	for _, tt := range []struct{ sent, code, state string }{
		{`{"has_leader":true}`, "", StateOK},
		{`{"has_leader":false}`, "", StateElecting},
		{`{"problem":"reworded","problem_code":"stopping"}`, problemStopping, StateFaulty},
		{`{"problem":"reworded","problem_code":"opening"}`, problemOpening, StateCatchingUp},
		{`{"problem":"reworded","problem_code":"disk_full"}`, problemDiskFull, StateFaulty},
		{`{"problem":"of a later release","problem_code":"new"}`, "new", StateFaulty},
	} {
		var p Peer
		if err := json.Unmarshal([]byte(tt.sent), &p.Info); err != nil {
			t.Fatal(err)
		}
		state := new(Node).memberStatus(Member{Address: "follower:1", Voter: true}, &p, "leader:1").State
		if code := p.Info.ProblemCode; code != tt.code || state != tt.state {
			t.Errorf("%s: code %q and state %q, want %q and %q", tt.sent, code, state, tt.code, tt.state)
		}
	}
}

// 1.9 compares these codes, so changing one breaks a rolling upgrade.
func TestProblemCodesNeverChange(t *testing.T) {
	for err, want := range map[error]string{
		storeProblem(nil):   `"problem_code":"opening"`,
		storage.ErrDiskFull: `"problem_code":"disk_full"`,
		errShuttingDown:     `"problem_code":"stopping"`,
	} {
		var i Info
		i.setProblem(err)
		if sent, _ := json.Marshal(i); !strings.Contains(string(sent), want) {
			t.Errorf("sent %s, want %s", sent, want)
		}
	}
}

func TestRelayedErrorKeepsItsCodeAndOutcome(t *testing.T) {
	for _, tt := range []struct {
		status     int
		sent, want string
	}{
		{421, `{"error":"x","code":"wrong_server","applied":"no"}`, `"code":"wrong_server","applied":"no"`},
		{409, `{"error":"x","code":"new","applied":"later"}`, `"code":"new","applied":"unknown"`},
		{409, `{"error":"outcome unknown is not a member"}`, `"code":"conflict","applied":"no"`},
		{504, `{"error":"outcome unknown: leadership lost"}`, `"code":"failed","applied":"unknown"`},
	} {
		w := httptest.NewRecorder()
		respond(w, responseError("leader:1", tt.status, []byte(tt.sent)))
		if !strings.Contains(w.Body.String(), tt.want) {
			t.Errorf("%d %s is relayed as %s, want %s", tt.status, tt.sent, w.Body, tt.want)
		}
	}
}
