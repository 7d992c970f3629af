package storage_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"qserver/storage"
)

// modelSelectors choose among the bodies of modelJob.
var modelSelectors = []storage.MessageFilter{{}, {Class: "Sync"}, {}, {Search: "Sync"}, {Class: "PaySync"}}

// modelJob makes most bodies the argument of a job.
func modelJob(n int64, body string) string {
	if class := []string{"Sync", "Sync", "PaySync", ""}[n%4]; class != "" {
		return railsJob(class, body)
	}
	return body
}

func modelClass(body string) string {
	if parts := strings.SplitN(body, `"`, 5); len(parts) == 5 {
		return parts[3]
	}
	return ""
}

// selectedBy reports whether one of modelSelectors chooses m.
func (m *modelMessage) selectedBy(f storage.MessageFilter) bool {
	return f.Class+f.Search == "" || f.Class+f.Search == modelClass(m.body)
}

func selectedBy(f storage.MessageFilter, all []*modelMessage) []*modelMessage {
	return slices.DeleteFunc(slices.Clone(all), func(x *modelMessage) bool { return !x.selectedBy(f) })
}

// lookByClass compares a listing and a count with the messages of all that f selects.
func (r *modelRun) lookByClass(q string, state storage.MessageState, f storage.MessageFilter, all []*modelMessage) error {
	f.SkipExpired = true
	some := selectedBy(f, all)
	page, err := r.s.Messages(context.Background(), []byte(q), state, f, "", len(all)+1)
	listed := some
	if page.Next != "" {
		listed = some[:min(len(some), len(page.Messages))]
	}
	if err != nil || !slices.EqualFunc(page.Messages, listed, func(m storage.Message, x *modelMessage) bool { return m.ID == x.id }) {
		return fmt.Errorf("%+v lists %d %s messages, want %d: %v", f, len(page.Messages), state, len(some), err)
	}
	backlog, err := r.s.CountClasses(context.Background(), []byte(q), state, f, 1<<20)
	got, want := map[string]int64{}, map[string]int64{}
	for _, c := range backlog.Classes {
		got[c.Class] = c.Count
	}
	for _, x := range some {
		want[modelClass(x.body)]++
	}
	if err != nil || !maps.Equal(got, want) {
		return fmt.Errorf("%+v counts %v %s messages, want %v: %v", f, got, state, want, err)
	}
	return nil
}

// checkJobLog checks the new entries, and that no body outlives its delivery.
func (r *modelRun) checkJobLog() error {
	for _, e := range r.jobLog.take() {
		answered := slices.Contains([]string{"succeeded", "handled", "failed"}, e.Outcome) // others may end before Waiter.Take
		if answered && (e.NoBody || e.Class != modelClass(string(e.Body))) {
			return fmt.Errorf("message %d is logged as %s with the class %q and the body %.50q", e.ID, e.Outcome, e.Class, e.Body)
		}
	}
	for _, e := range r.jobLog.takeEvents() {
		hasBody := e.Outcome == "enqueued" || e.Outcome == "duplicate"
		if e.Queue == "" || e.NoBody || !hasBody && e.Body != nil {
			return fmt.Errorf("message %d in %q is logged as %s with the body %.50q, NoBody=%v", e.ID, e.Queue, e.Outcome, e.Body, e.NoBody)
		}
	}
	if bodies, working := storage.Recorded(r.s); bodies != 0 && working == 0 {
		return fmt.Errorf("%d bytes of bodies are kept for no delivery", bodies)
	}
	return nil
}
