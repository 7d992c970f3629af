package api

import (
	"strings"
	"testing"
	"time"

	"qserver/storage"
)

func TestScheduleResponseFollowsItsDayRule(t *testing.T) {
	firstSunday := time.Date(2000, time.January, 2, 0, 0, 0, 0, time.UTC)
	for legacy, want := range map[bool]string{true: "Jan 3", false: "Feb 6"} {
		var noRuns runStates
		j := recurringJobWithRunsToJSON(&storage.RecurringJob{Line: "0 0 1-7 * */7", Next: firstSunday, LegacyDays: legacy}, noRuns)
		response := string(marshal(j))
		if strings.Contains(response, `"legacy_days":true`) != legacy || j.Coming[1].Format("Jan 2") != want {
			t.Errorf("got %s, want legacy_days %v and the second run on %s", response, legacy, want)
		}
	}
}
