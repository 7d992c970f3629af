package revisions_test

import (
	"slices"
	"testing"
	"time"

	"qserver/access/revisions"
)

func TestLacks(t *testing.T) {
	type history = revisions.History
	now := time.UnixMilli(100)

	for _, tt := range []struct {
		name              string
		offered, accepted history
		want              bool
	}{
		{"the same", history{10, 20}, history{10, 20}, false},
		{"newer", history{10, 20, 30, 40}, history{10, 20}, false},
		{"older", history{10}, history{10, 20}, true},
		{"a later change in an outdated copy", history{10, 30}, history{10, 20}, true},
		{"a new directory", history{30}, history{10, 20}, false},
		{"the directory before a new one", history{10, 20, 40}, history{30}, true},
		{"a new directory after a wrong clock", history{30}, history{10, 999}, false},
		{"older after a wrong clock", history{10}, history{10, 999}, true},
		{"not from init", nil, history{10}, false},
		{"the first", history{10}, nil, false},
	} {
		if got := tt.offered.Lacks(tt.accepted, now); got != tt.want {
			t.Errorf("%s: got %t, want %t", tt.name, got, tt.want)
		}
	}
}

func TestStampReplacesTheHistory(t *testing.T) {
	want := revisions.History{10, 20}
	got := want.Stamp([]byte("a:1\r\n# qserver init: revisions 5\r\nb:2"))

	if string(got) != "a:1\r\nb:2\n# qserver init: revisions 10 20\n" || !slices.Equal(revisions.Of(got), want) {
		t.Errorf("got %q with the history %v, want only %v", got, revisions.Of(got), want)
	}
}
