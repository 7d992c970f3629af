package storage_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/storage"
	"qserver/storage/queue"
)

// unreadable is a framework's payload that was cut off.
const unreadable = `{"body": "abc`

// putInEveryState gives each state the bodies "ann STATE", "bob" and an unreadable one.
func (k *keyTest) putInEveryState() {
	for _, state := range []storage.MessageState{storage.Dead, storage.Reserved, storage.Delayed, storage.Ready} {
		for _, body := range []string{"ann " + state.String(), "bob", unreadable} {
			k.try(storage.PutRequest{Body: []byte(body)}, nil)
			k.ok(k.c.Commit())
			switch state {
			case storage.Dead:
				buryFirst(k.T, k.c, "why")
			case storage.Reserved:
				k.lease()
			case storage.Delayed:
				k.ok(k.c.Fail(q, k.lease(), storage.Failure{How: queue.RetryAfterDelay, Delay: time.Hour}))
			}
		}
	}
}

func TestPreviewAgreesWithAction(t *testing.T) {
	type request = storage.ActionRequest
	for name, tt := range map[string]struct {
		request
		states string
	}{
		"move":           {request{To: "other"}, "map[ready:1]"},
		"bury":           {request{Do: storage.MarkDead, State: storage.Delayed}, "map[delayed:1]"},
		"release":        {request{Do: storage.Release, State: storage.Reserved}, "map[reserved:1]"},
		"redrive":        {request{State: storage.Dead}, "map[dead:1]"},
		"delete waiting": {request{Do: storage.Delete, Filter: storage.MessageFilter{AndDelayed: true}}, "map[ready:1 delayed:1]"},
		"delete live":    {request{Do: storage.Delete, Filter: liveFilter}, "map[ready:1 delayed:1 reserved:1]"},
	} {
		withKeys(t, func(k *keyTest) {
			k.putInEveryState()
			r := tt.request
			r.Filter.Search = "ann"
			want := int64(strings.Count(tt.states, ":"))

			p, err := k.s.PreviewMessages(k.Context(), q, r.State, r.Filter, storage.PreviewOptions{Select: true, Samples: 5})
			k.ok(err)
			if got := fmt.Sprint(p.States); got != tt.states {
				k.Errorf("%s: the states are %s, want %s", name, got, tt.states)
			}
			for _, m := range p.Samples {
				if string(m.Body) != "ann "+m.State.String() || !strings.Contains(m.Match.Text, "ann") {
					k.Errorf("%s: the %v sample is %q with %+v, want ann's job in that state", name, m.State, m.Body, m.Match)
				}
			}

			k.try(storage.PutRequest{Body: []byte("ann later")}, nil)
			r.Queue, r.Expect, r.Selection = "q", -1, p.Token
			a := carryOut(k.T, k.s, r)
			for what, got := range map[string]int64{
				"count": p.Count, "samples": int64(len(p.Samples)), "unread": p.Unread, "done": a.Done, "the action's unread": *a.Unread,
			} {
				if got != want {
					k.Errorf("%s: %s is %d, want %d", name, what, got, want)
				}
			}
		})
	}
}

func TestPreviewOfPurgeSamplesEveryState(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.putInEveryState()
		p, err := k.s.PreviewMessages(k.Context(), q, storage.Ready, liveFilter, storage.PreviewOptions{Samples: 4})
		k.ok(err)

		if got, want := fmt.Sprint(p.States), "map[ready:3 delayed:3 reserved:3]"; got != want {
			k.Errorf("the states are %s, want %s", got, want)
		}
		var got []string
		for _, m := range p.Samples {
			got = append(got, string(m.Body))
		}
		if want := []string{"ann ready", "bob", "ann delayed", "ann reserved"}; !slices.Equal(got, want) {
			k.Errorf("the samples are %q, want %q", got, want)
		}
	})
}

func TestSamplesPreferDifferentFields(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		for _, field := range append(slices.Repeat([]string{"order"}, 300), "cents") { // more than one batch
			k.try(storage.PutRequest{Body: fmt.Appendf(nil, `{%q:4999}`, field)}, nil)
		}
		k.ok(k.c.Commit())
		p, err := k.s.PreviewMessages(k.Context(), q, storage.Ready, storage.MessageFilter{Search: "4999"}, storage.PreviewOptions{Samples: 3})
		k.ok(err)

		var got []string
		for _, m := range p.Samples {
			got = append(got, m.Match.Field)
		}
		if want := []string{"order", "order", "cents"}; !slices.Equal(got, want) {
			k.Errorf("the samples match in %q, want %q", got, want)
		}
	})
}

func TestSamplesPreferDifferentErrors(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		for _, why := range []string{"no order 17", "no order 18", "no paper"} {
			k.try(storage.PutRequest{Body: []byte("x")}, nil)
			k.ok(k.c.Commit())
			buryFirst(k.T, k.c, why)
		}
		p, err := k.s.PreviewMessages(k.Context(), q, storage.Dead, storage.MessageFilter{}, storage.PreviewOptions{Samples: 2})
		k.ok(err)

		var got []string
		for _, m := range p.Samples {
			got = append(got, string(m.Error))
		}
		if want := []string{"no order 17", "no paper"}; !slices.Equal(got, want) {
			k.Errorf("the samples have the errors %q, want %q", got, want)
		}
	})
}

func TestUnknownSelectionIsExplained(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	putMany(t, s, "q", 1, 1)

	_, err := s.StartAction(t.Context(), storage.ActionRequest{Queue: "q", Do: storage.Delete, Expect: -1, Selection: "OLD"})
	for _, want := range []string{"selection has expired", "restart or failover", "nothing was changed"} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("a delete with another server's selection: got %v, want %q", err, want)
		}
	}
}

func TestListingCountsUnreadBodiesOfItsState(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.putInEveryState()
		for state := range storage.Dead + 1 {
			page, err := k.s.Messages(context.Background(), q, state, storage.MessageFilter{Search: "ann"}, "", 10)
			if err != nil || page.Unread != 1 {
				k.Errorf("%v: %d unread, %v, want 1", state, page.Unread, err)
			}
		}
	})
}

func TestMatchBeyondTheDisplayedBody(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.set("a", strings.Repeat("é ", 30_000)+"ann\n")
		for _, f := range []storage.MessageFilter{{Search: "ann"}, {Text: "ann"}} {
			listed, _ := list(k.T, k.s, storage.Ready, f, 10)
			p, err := k.s.PreviewMessages(k.Context(), q, storage.Ready, f, storage.PreviewOptions{Samples: 1})
			k.ok(err)

			for _, m := range []storage.Message{listed[0], p.Samples[0]} {
				if text := m.Match.Text; !strings.Contains(text, "ann") || strings.ContainsAny(text, "\n\uFFFD") {
					k.Errorf("%+v: the match is %q, want a printable excerpt with ann", f, text)
				}
			}
		}
	})
}

func TestScanStopsWithItsContext(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	putMany(t, s, "q", 600, 1)
	f := storage.MessageFilter{Search: "x"}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	var progress []int64
	_, err := s.PreviewMessages(ctx, q, storage.Ready, f, storage.PreviewOptions{Progress: func(searched, total, matches int64) {
		progress = append(progress, searched, total, matches)
		cancel()
	}})
	if want := []int64{250, 600, 250}; !errors.Is(err, context.Canceled) || !slices.Equal(progress, want) {
		t.Errorf("a canceled preview: %v after the progress %d, want %v after %d", err, progress, context.Canceled, want)
	}

	page, err := s.Messages(ctx, q, storage.Ready, f, "", 10)
	if !errors.Is(err, context.Canceled) || len(page.Messages) > 0 {
		t.Errorf("a canceled listing: %d messages, %v, want none and %v", len(page.Messages), err, context.Canceled)
	}
}
