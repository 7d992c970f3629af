//go:build e2e

package differential

import (
	"encoding/json"
	"maps"
	"math"
	"net/url"
	"slices"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// notedAttempt is an event of TestRecord.
type notedAttempt struct {
	Message uint64
	Class   string
	Outcome string
	Reason  string   // why it was skipped; empty: not checked
	Values  []string // by which a search must find it

	// The application measures intervals that contain each other, so these bounds hold under any load.
	MinRunMS float64 `json:"min_run_ms"`
	MaxRunMS float64 `json:"max_run_ms"` // 0: unknown
}

// recordedApp enqueues its jobs and runs them, one at a time.
type recordedApp struct {
	start    func(*run) *harness.Process
	outcomes map[string]int // how many attempts the application must note
}

var recordedApps = map[string]recordedApp{
	"Rails": {
		start:    func(r *run) *harness.Process { return railsWorker(r, "3600", `require "./record"`) },
		outcomes: map[string]int{"succeeded": 7, "handled": 3, "failed": 1, "skipped": 2},
	},
	"Laravel": {
		start:    func(r *run) *harness.Process { return r.start(laravelArtisan(r, "app:run", "require 'record.php';")) },
		outcomes: map[string]int{"succeeded": 10, "handled": 3, "failed": 1, "released": 1, "skipped": 4},
	},
	"Symfony": {
		start:    func(r *run) *harness.Process { return r.start(symfonyConsole(r, "app:run", "require 'record.php';")) },
		outcomes: map[string]int{"succeeded": 8, "handled": 1, "dead": 1, "skipped": 3},
	},
	"Celery": {
		start:    func(r *run) *harness.Process { return (&celeryApp{run: r}).python("record.py") },
		outcomes: map[string]int{"succeeded": 11, "handled": 4, "dead": 1, "skipped": 4},
	},
}

func TestRecord(t *testing.T) {
	t.Parallel()
	for name, app := range recordedApps {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRun(t, qserver, "-job-log", "16MiB")
			noted := app.record(r)
			var logged []apitypes.Attempt
			r.until("the job log", func() bool {
				logged = searchJobLog(r, "")
				return len(logged) >= len(noted)
			})
			checkClassFigures(r, logged)
			for _, want := range noted {
				i := indexOfMessage(logged, want.Message)
				if i < 0 {
					t.Fatalf("the job log lacks %+v", want)
				}
				checkAttempt(r, logged[i], want)
				logged = slices.Delete(logged, i, i+1)
			}
			if len(logged) > 0 {
				t.Errorf("the application has not noted %+v", logged)
			}
		})
	}
}

// record runs the application until it has noted all attempts.
func (app recordedApp) record(r *run) (noted []notedAttempt) {
	total := 0
	for _, n := range app.outcomes {
		total += n
	}
	worker := app.start(r)
	r.until("all attempts", func() bool { return len(r.events()) >= total || !worker.Running() })
	outcomes := map[string]int{}
	for _, event := range r.events() {
		var a notedAttempt
		if err := json.Unmarshal([]byte(event), &a); err != nil {
			r.Fatalf("%s: %v", event, err)
		}
		noted = append(noted, a)
		outcomes[a.Outcome]++
	}
	if !maps.Equal(outcomes, app.outcomes) {
		r.Fatalf("the application noted %v, want %v", outcomes, app.outcomes)
	}
	return noted
}

// searchJobLog returns the attempts of the matching jobs, or of all jobs. Those of one job are in chronological order.
func searchJobLog(r *run, text string) (attempts []apitypes.Attempt) {
	query := url.Values{"limit": {"100"}}
	if text != "" {
		query.Set("search", text)
	}
	var history apitypes.JobHistory
	if err := json.Unmarshal(r.server.Fetch(r, "/api/v1/job-log?"+query.Encode()), &history); err != nil {
		r.Fatal(err)
	}
	for _, job := range history.Jobs {
		isEvent := func(a apitypes.Attempt) bool { return a.Attempt == 0 }
		attempts = append(attempts, slices.DeleteFunc(job.Attempts, isEvent)...)
	}
	slices.Reverse(attempts)
	return attempts
}

func indexOfMessage(attempts []apitypes.Attempt, id uint64) int {
	return slices.IndexFunc(attempts, func(a apitypes.Attempt) bool { return a.ID == id })
}

func checkAttempt(r *run, got apitypes.Attempt, want notedAttempt) {
	if got.Class != want.Class || got.Outcome != want.Outcome {
		r.Errorf("the job log has %s as %s, want %+v", got.Class, got.Outcome, want)
	}
	if want.Reason != "" && got.Error != want.Reason {
		r.Errorf("the job log has the reason %q, want %+v", got.Error, want)
	}
	if got.RunMS < want.MinRunMS || want.MaxRunMS > 0 && got.RunMS > want.MaxRunMS {
		r.Errorf("the job log has a run time of %v ms, want %+v", got.RunMS, want)
	}
	for _, value := range want.Values {
		if indexOfMessage(searchJobLog(r, value), want.Message) < 0 {
			r.Errorf("a search for %q misses %s with the arguments %s", value, got.Class, got.Arguments)
		}
	}
}

// checkClassFigures compares the figures of the job classes with the job log.
func checkClassFigures(r *run, logged []apitypes.Attempt) {
	type totals struct {
		succeeded, failed int64
		skipped           int64
		runMS             float64
	}
	byClass := map[string]totals{}
	for _, a := range logged {
		sum := byClass[a.Class]
		switch a.Outcome {
		case apitypes.OutcomeReleased:
			continue
		case apitypes.OutcomeSkipped:
			if a.Error == "acked_early" {
				continue
			}
			sum.skipped++
		case apitypes.OutcomeSucceeded:
			sum.succeeded++
			sum.runMS += a.RunMS
		default:
			sum.failed++
		}
		byClass[a.Class] = sum
	}
	var list struct{ Classes []apitypes.Class }
	if err := json.Unmarshal(r.server.Fetch(r, "/api/v1/classes"), &list); err != nil {
		r.Fatal(err)
	}
	if len(list.Classes) != len(byClass) {
		r.Errorf("the classes are %+v, want %+v", list.Classes, byClass)
	}
	for _, c := range list.Classes {
		want := byClass[c.Class]
		if c.Skipped != want.skipped {
			r.Errorf("%s has %d skipped jobs, want %d", c.Class, c.Skipped, want.skipped)
		}
		if c.Succeeded != want.succeeded || c.Failed != want.failed || math.Abs(c.RunMeanMS*float64(c.Succeeded)-want.runMS) > 0.1 {
			r.Errorf("%s has %+v, want %+v", c.Class, c.ClassFigures, want)
		}
	}
}
