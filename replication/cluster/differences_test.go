package cluster

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
)

func TestDifferences(t *testing.T) {
	clusterKey := keyOf(t, "key")
	report := func(sync Setting, users, passwords string) sharedReport {
		return reportShared(clusterKey, func() Shared {
			return Shared{
				Settings: map[string]Setting{"sync": sync},
				Secrets:  map[string][]byte{SharedUsers: []byte(users), SharedPasswords: []byte(passwords)},
			}
		})
	}
	enqueue := Setting{Value: "enqueue", Default: true}
	usual := report(enqueue, "u", "p")
	other := report(Setting{Value: "always"}, "U", "P")
	later := sharedReport{Settings: map[string]Setting{"new": {Value: "1"}}, Digests: map[string]string{"new": "1"}}

	for _, tt := range []struct {
		name             string
		leader, follower sharedReport
		unreachable      string
		want             []string
	}{
		{name: "equal", leader: usual, follower: usual},
		{name: "follower that is starting", leader: usual},
		{name: "leader that is starting", follower: usual},
		{name: "names of a later release", leader: usual, follower: later},
		{name: "changed default", leader: usual, follower: report(Setting{Value: "always", Default: true}, "u", "p")},
		{name: "a stranger for the follower", leader: usual, follower: other, unreachable: "follower"},
		{name: "a stranger for the leader", leader: usual, follower: other, unreachable: "leader"},
		{name: "password", leader: usual, follower: report(enqueue, "u", "P"),
			want: []string{secretDifferenceTexts[SharedPasswords]}},
		{name: "users and setting", leader: usual, follower: other,
			want: []string{secretDifferenceTexts[SharedUsers], "-sync is always, but enqueue on the leader"}},
	} {
		status := Status{Leader: "leader"}
		for _, address := range []string{"leader", "follower"} {
			member := MemberStatus{Address: address, Reachable: address != tt.unreachable}
			status.Members = append(status.Members, member)
		}
		peers := []Peer{{Info: Info{Shared: tt.leader}}, {Info: Info{Shared: tt.follower}}}
		status.addDifferences(&peers[0].Info, peers)

		if got := status.DifferencesOf("follower"); !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}

		public, _ := json.Marshal(status)
		for name, digest := range other.Digests {
			if strings.Contains(string(public), digest) {
				t.Errorf("%s: the status has the digest of %s: %s", tt.name, name, public)
			}
		}
	}
}

func TestDigestsDependOnTheSecret(t *testing.T) {
	shared := func() Shared { return Shared{Secrets: map[string][]byte{SharedUsers: []byte("u")}} }
	first := reportShared(keyOf(t, "one"), shared).Digests[SharedUsers]
	second := reportShared(keyOf(t, "two"), shared).Digests[SharedUsers]
	if first == second {
		t.Errorf("two secrets give the same digest %q", first)
	}
}
