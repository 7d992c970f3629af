package cluster_test

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/internal/apitypes"
	"qserver/storage"
)

// echoLogin reports only the user who asks, or a crowd.
func echoLogin(user string) (apitypes.Logins, error) {
	if user == "crowd" {
		return apitypes.Logins{Users: slices.Repeat([]apitypes.Login{{User: strings.Repeat("x", 150)}}, 10_000)}, nil
	}
	return apitypes.Logins{Users: []apitypes.Login{{User: user}}}, nil
}

func TestLoginsNameAFrozenNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		g.whole()
		frozen, asked, _ := g.roles()
		frozen.freeze()
		defer g.heal()

		start := time.Now()
		var got apitypes.Logins
		for _, report := range asked.running().OtherLogins(t.Context(), "a&b") {
			got.Users = append(got.Users, report.Users...)
			got.Missing = append(got.Missing, report.Missing...)
		}

		if waited := time.Since(start); waited > 5*time.Second {
			t.Errorf("waited %v, want at most 5s", waited)
		}
		if want := []apitypes.Login{{User: "a&b"}}; !slices.Equal(got.Users, want) {
			t.Errorf("got the users %v, want %v from the healthy node", got.Users, want)
		}
		if len(got.Missing) != 1 || got.Missing[0].Server != frozen.at {
			t.Errorf("%v are missing, want only %s", got.Missing, frozen.at)
		}
	})
}

func TestLoginsOfManyUsers(t *testing.T) {
	simulateMembers(t, 3, func(g *group, leader *member, _ []*member) {
		report := leader.running().OtherLogins(g.t.Context(), "crowd")[0]
		if len(report.Users) != 10_000 {
			g.t.Errorf("got %d users (missing: %v), want 10000", len(report.Users), report.Missing)
		}
	})
}
