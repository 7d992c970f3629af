package api

import (
	"strings"
	"testing"
	"time"

	"qserver/storage"
)

func TestLimitOnHoldsIsNotBlamedOnReservations(t *testing.T) {
	now := time.Now()
	got := storeProblems(&storage.Stats{Holds: 7, LastHoldLimit: now, LastReservationLimit: now}, time.Time{}, now)
	if len(got) != 1 || !strings.Contains(got[0].Text, "held by retries (7 now") {
		t.Errorf("the problems are %+v", got)
	}
}
