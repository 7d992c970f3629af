//go:build e2e

package differential

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/testmode"
)

// scenario is played once on each backend.
type scenario struct {
	name string
	play func(*run)

	// normalize, if set, removes from the events what differs between correct runs, such as the order of concurrent jobs.
	normalize func(events []string) []string

	// want is the outcome on Redis, and on qserver too unless the scenario declares a difference.
	want []string

	// A scenario whose outcomes differ sets qserver, and one of the other two.
	qserver     []string // the outcome on qserver
	improvement string   // why that is better
	limit       string   // a quote of the framework's page that states the difference; it must be in limits
}

// compare runs a framework's scenarios as subtests. page is the name of its file in docs.
func compare(t *testing.T, page string, scenarios []scenario) {
	t.Parallel()
	for _, s := range scenarios {
		if err := s.validate(limits[page]); err != nil {
			t.Errorf("%s: %v", s.name, err)
			continue
		}
		for _, b := range []backend{redis, qserver} {
			t.Run(s.name+"/"+string(b), func(t *testing.T) {
				if b == redis {
					testmode.NeedFull(t)
				}
				t.Parallel()
				if err := s.check(b, s.outcome(t, b)); err != nil {
					t.Error(err)
				}
			})
		}
	}
}

// outcome plays the scenario on a backend.
func (s scenario) outcome(t *testing.T, b backend) []string {
	r := newRun(t, b)
	s.play(r)
	events := r.events()
	if !slices.ContainsFunc(events, func(e string) bool { return strings.HasPrefix(e, "backlog") }) {
		t.Fatal("no job of a backlog ran")
	}
	if s.normalize != nil {
		events = s.normalize(events)
	}
	return collapse(events)
}

// check returns an error unless got is the outcome that the scenario declares for a backend.
func (s scenario) check(b backend, got []string) error {
	want := s.want
	if b == qserver && s.qserver != nil {
		want = s.qserver
	}
	if !slices.Equal(got, want) {
		return fmt.Errorf("the outcome on %s differs from the declared one\ngot:  %#v\nwant: %#v", b, got, want)
	}
	return nil
}

// validate returns what is wrong with the scenario's declaration. quotes are the limits of the framework's page.
func (s scenario) validate(quotes []string) error {
	hasReason := s.improvement != "" || s.limit != ""
	switch {
	case hasReason != (s.qserver != nil):
		return errors.New("a declared difference needs both the outcome on qserver and an improvement or limit")
	case s.qserver != nil && slices.Equal(s.qserver, s.want):
		return errors.New("the outcomes are equal: remove the declared difference")
	case s.limit != "" && !slices.Contains(quotes, s.limit):
		return fmt.Errorf("add the quote %q to limits", s.limit)
	}
	return nil
}

// collapse writes each run of N equal events as "EVENT xN". It never returns nil.
func collapse(events []string) []string {
	outcome := []string{}
	for len(events) > 0 {
		event, n := events[0], 1
		for n < len(events) && events[n] == event {
			n++
		}
		if events = events[n:]; n > 1 {
			event = fmt.Sprintf("%s x%d", event, n)
		}
		outcome = append(outcome, event)
	}
	return outcome
}

// anyOrder is a normalize function for scenarios whose order depends on timing.
func anyOrder(events []string) []string { return slices.Sorted(slices.Values(events)) }

func TestDeclaredOutcomes(t *testing.T) {
	quotes := []string{"run in another order"}
	control, other := collapse([]string{"a", "b", "b"}), collapse(anyOrder([]string{"b", "a"}))
	for _, tt := range []struct {
		name     string
		scenario scenario
		ours     []string
		passes   bool
	}{
		{"equal", scenario{want: []string{"a", "b x2"}}, control, true},
		{"equal but wrong", scenario{want: other}, control, false},
		{"no outcome on Redis", scenario{}, control, false},
		{"undeclared", scenario{want: control}, other, false},
		{"improvement", scenario{want: control, qserver: []string{"a", "b"}, improvement: "b runs once"}, other, true},
		{"no reason", scenario{want: control, qserver: other}, other, false},
		{"another difference", scenario{want: control, qserver: []string{"a"}, improvement: "b does not run"}, other, false},
		{"outdated", scenario{want: control, qserver: control, improvement: "none"}, control, false},
		{"limit", scenario{want: control, qserver: other, limit: "run in another order"}, other, true},
		{"limit that the page omits", scenario{want: control, qserver: other, limit: "b runs once"}, other, false},
	} {
		err := errors.Join(tt.scenario.validate(quotes), tt.scenario.check(redis, control), tt.scenario.check(qserver, tt.ours))
		if (err == nil) != tt.passes {
			t.Errorf("%s: got %v, want passing to be %v", tt.name, err, tt.passes)
		}
	}
}
