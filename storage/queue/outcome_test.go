package queue

import (
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/storage/settings"
)

// The first rows are those of the table in docs/retries.md.
func TestDecide(t *testing.T) {
	const limit, back = "max_deliveries=3 backoff=fixed:60s", "retry_position=back"
	const second, minute = time.Second, time.Minute
	first, third := delivery{attempt: 1}, delivery{attempt: 3}
	dead := outcome{countsAsAttempt: true, failure: true, dead: true}
	failed := func(delay time.Duration) outcome { return outcome{countsAsAttempt: true, failure: true, delay: delay} }
	for _, tt := range []struct {
		name, settings string
		report         Report
		delivery       delivery
		want           outcome
	}{
		{"fail", limit, Report{Cause: CauseFailed}, first, failed(minute)},
		{"fail with a delay", limit, Report{Cause: CauseFailed, Retry: RetryAfterDelay, Delay: second}, first, failed(second)},
		{"release=0", limit, Report{Cause: CauseReleased}, first, outcome{countsAsAttempt: true}},
		{"closed connection", limit, Report{Cause: CauseDisconnected}, first, failed(minute)},
		{"expired lease", limit, Report{Cause: CauseLapsed}, first, failed(minute)},
		{"open", limit, Report{Cause: CauseReopened}, first, failed(minute)},
		{"requeue", limit, Report{Cause: CauseRequeued, Delay: second}, third, outcome{delay: second}},
		{"cas", limit, Report{Cause: CauseSaved}, third, outcome{}},
		{"operator", limit, Report{Cause: CauseOperator}, third, outcome{}},
		{"server", limit, Report{Cause: CauseServer}, third, outcome{}},
		{"undelivered", limit, Report{Cause: CauseUndelivered}, third, outcome{}},
		{"ambiguous reply", limit, Report{Cause: CauseAmbiguous}, third, outcome{}},
		{"lease that survived a restart", limit, Report{Cause: CauseLapsed}, delivery{attempt: 3, interruptedByServer: true}, outcome{}},

		{"last fail", limit + " " + back, Report{Cause: CauseFailed}, third, dead},
		{"last release", limit, Report{Cause: CauseReleased}, third, dead},
		{"last crash", limit, Report{Cause: CauseDisconnected}, third, dead},
		{"last expected release", limit, Report{Cause: CauseReleased, Expected: true}, third, dead},
		{"bury", "", Report{Cause: CauseFailed, Retry: RetryNever}, first, dead},

		{"crash with others", limit, Report{Cause: CauseDisconnected}, delivery{attempt: 3, sharesBlame: true}, outcome{suspect: true, delay: minute}},
		{"suspect's crash", limit, Report{Cause: CauseLapsed}, delivery{attempt: 1, sharesBlame: true, suspect: true}, failed(minute)},
		{"crash without a limit", "", Report{Cause: CauseDisconnected}, delivery{attempt: 1, sharesBlame: true}, outcome{countsAsAttempt: true}},
		{"second crash", "", Report{Cause: CauseDisconnected}, delivery{attempt: 2}, failed(0)},
		{"expected", "", Report{Cause: CauseFailed, Retry: RetryAfterDelay, Delay: second, Expected: true}, third, outcome{countsAsAttempt: true, delay: second}},

		{"superseded", limit + " " + back, Report{Cause: CauseFailed}, delivery{attempt: 1, superseded: true}, outcome{countsAsAttempt: true, failure: true, removed: true}},
		{"superseded requeue", "", Report{Cause: CauseRequeued, Delay: second}, delivery{attempt: 1, superseded: true}, outcome{removed: true}},
		{"superseded last fail", limit, Report{Cause: CauseFailed}, delivery{attempt: 3, superseded: true}, dead},

		{"backoff= doubles", "backoff=fixed:60s", Report{Retry: RetryBackoff, Delay: second}, third, failed(4 * second)},
		{"backoff= is capped", "", Report{Retry: RetryBackoff, Delay: 20 * minute}, third, failed(time.Hour)},
		{"backoff=0", "backoff=fixed:60s", Report{Retry: RetryBackoff}, third, failed(minute)},
		{"default backoff", "", Report{Retry: RetryDefaultBackoff, Delay: second}, third, failed(4 * second)},
		{"default backoff yields", "backoff=none", Report{Retry: RetryDefaultBackoff, Delay: second}, third, failed(0)},

		{"second fail", "", Report{Cause: CauseFailed}, delivery{attempt: 2}, failed(0)},
		{"third fail", "", Report{Cause: CauseFailed}, third, failed(5 * second)},
		{"third crash", "", Report{Cause: CauseDisconnected}, third, failed(5 * second)},
		{"third expired lease", "max_deliveries=9", Report{Cause: CauseLapsed}, third, failed(5 * second)},
		{"fourth unanswered job", "", Report{Cause: CauseReopened}, delivery{attempt: 4}, failed(10 * second)},
		{"hundredth fail", "", Report{Cause: CauseFailed}, delivery{attempt: 100}, failed(time.Hour)},
		{"third fail near the expiry", "", Report{Cause: CauseFailed}, delivery{attempt: 3, msToLive: 4000}, failed(2 * second)},
		{"third fail far from the expiry", "", Report{Cause: CauseFailed}, delivery{attempt: 3, msToLive: 1 << 62}, failed(5 * second)},
		{"chosen backoff near the expiry", "backoff=fixed:60s", Report{Cause: CauseFailed}, delivery{attempt: 3, msToLive: 4000}, failed(minute)},
		{"third crash with backoff=none", "backoff=none", Report{Cause: CauseDisconnected}, third, failed(0)},
		{"third fail with a setting of zero", "backoff=0", Report{Cause: CauseFailed}, third, failed(0)},
		{"third delay=0", "", Report{Retry: RetryAfterDelay}, third, failed(0)},
		{"third backoff=0", "", Report{Retry: RetryBackoff}, third, failed(0)},
		{"third defaultbackoff=0", "", Report{Retry: RetryDefaultBackoff}, third, failed(0)},
		{"third release=0", "", Report{Cause: CauseReleased}, third, failed(0)},
		{"third crash with others", "max_deliveries=9", Report{Cause: CauseDisconnected}, delivery{attempt: 3, sharesBlame: true}, outcome{suspect: true}},
		{"third attempt is given back", "", Report{Cause: CauseRequeued}, third, outcome{}},
		{"third attempt is ambiguous", "", Report{Cause: CauseAmbiguous}, third, outcome{}},
		{"third attempt meets a shutdown", "", Report{Cause: CauseServer}, third, outcome{}},
		{"third attempt meets a failover", "", Report{Cause: CauseLapsed}, delivery{attempt: 3, interruptedByServer: true}, outcome{}},

		{"back by option", "", Report{Cause: CauseReleased, Position: settings.PositionBack}, first, outcome{countsAsAttempt: true, toBack: true}},
		{"back by setting", back, Report{Cause: CauseFailed}, first, outcome{countsAsAttempt: true, failure: true, toBack: true}},
		{"option over setting", back, Report{Cause: CauseFailed, Position: settings.PositionKeep}, first, failed(0)},
		{"requeue ignores the setting", back, Report{Cause: CauseRequeued}, first, outcome{}},
		{"requeue to the back", "", Report{Cause: CauseRequeued, Position: settings.PositionBack}, first, outcome{toBack: true}},
		{"crash ignores the setting", back, Report{Cause: CauseDisconnected}, first, outcome{countsAsAttempt: true}},
		{"shutdown ignores the setting", back, Report{Cause: CauseServer}, first, outcome{}},
	} {
		var set settings.Values
		for pair := range strings.FieldsSeq(tt.settings) {
			name, value, _ := strings.Cut(pair, "=")
			if err := set.Parse(name, value); err != nil {
				t.Fatal(err)
			}
		}
		if got := decide(&tt.report, &set, tt.delivery, 0); got != tt.want {
			t.Errorf("%s: got %+v, want %+v", tt.name, got, tt.want)
		}
	}
}

// A worker that prefetches four jobs, and crashes on the first, must not get them together every time.
func TestJobsLostTogetherComeDueApart(t *testing.T) {
	for attempt, longest := range map[uint32]time.Duration{3: 5 * time.Second, 4: 10 * time.Second, 100: time.Hour} {
		var delays []time.Duration
		for id := range uint64(4) {
			ended := delivery{id: 1000 + id, attempt: attempt, sharesBlame: true}
			delays = append(delays, decide(&Report{Cause: CauseDisconnected}, &settings.Values{}, ended, 0).delay)
		}

		slices.Sort(delays)
		spread := delays[3] - delays[0]
		if spread < longest/5 || delays[0] < longest*2/5 || delays[3] > longest || len(slices.Compact(delays)) != 4 {
			t.Errorf("attempt %d: got %v, want different delays of up to %v", attempt, delays, longest)
		}
	}
}
