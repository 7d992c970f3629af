package admin_test

import (
	"net/http/httptest"
	"strings"
	"testing"

	"qserver/access"
	"qserver/admin/api"
	"qserver/internal/apitypes"
)

// The reason for a follower's refusal can name any user and queue.
func TestFollowersLostJobsNeedCountOnAllQueues(t *testing.T) {
	runScenario(t, func(s *scenario) {
		lost := apitypes.Problem{Kind: apitypes.ProblemRefused, Server: "q2:7001", QuietRefused: 1, Error: "the reason"}
		handler := api.New(api.Options{Store: s.store, Problems: func() []apitypes.Problem { return []apitypes.Problem{lost} }})

		for granted, want := range map[string]bool{"count=*": true, "count=mail.*": false} {
			permissions, err := access.Parse(granted)
			s.must(err)
			ctx := access.WithUser(s.Context(), access.User{Name: "ann", Permissions: permissions})

			w := httptest.NewRecorder()
			handler.ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "/api/v1/summary", nil))
			if got := strings.Contains(w.Body.String(), "q2:7001"); got != want || w.Code != 200 {
				s.Errorf("a user with %s sees the problem: %t, want %t; status %d: %s", granted, got, want, w.Code, w.Body)
			}
		}
	})
}
