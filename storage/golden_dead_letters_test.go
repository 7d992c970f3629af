package storage_test

import (
	"bytes"
	"context"
	"fmt"
	"testing"

	"qserver/storage"
	"qserver/storage/settings"
)

const goldenTime = 1_700_000_000_000 // Unix ms, of all that the golden folder has beside its live messages

// TestGoldenDeadLetters finds every record of format 2 with every field: half 1 is in the golden folder's tree, half 2 in its log.
func TestGoldenDeadLetters(t *testing.T) {
	s := openGolden(t, goldenFolder2)
	c := s.NewSession()
	defer c.Close()
	for half := 1; half <= 2; half++ {
		name := fmt.Appendf(nil, "dead-%d", half)
		page, err := s.Messages(context.Background(), name, storage.Dead, storage.MessageFilter{}, "", 10)
		if err != nil || len(page.Messages) != 2 {
			t.Fatalf("%s: %d dead letters, %v, want 2", name, len(page.Messages), err)
		}
		for i, body := range []string{"first", "last"} {
			d := page.Messages[i]
			if string(d.Body) != body || string(d.Trace) != "trace "+body || string(d.Error) != "error of "+body {
				t.Errorf("%s: got body %q, trace %q and error %q, want those of %q", name, d.Body, d.Trace, d.Error, body)
			}
			if d.Deliveries != 3 || d.ErrorClass != 5 {
				t.Errorf("%s, %s: got %d deliveries and error class %d, want 3 and 5", name, body, d.Deliveries, d.ErrorClass)
			}
			times := [3]int64{d.First.Unix(), d.Last.Unix(), d.Died.UnixMilli()}
			if want := [3]int64{1700000000, 1700000060, goldenTime}; times != want {
				t.Errorf("%s, %s: first delivery, last delivery and death at %v, want %v", name, body, times, want)
			}
			if one, err := s.Message(name, d.ID, 100); err != nil || string(one.Body) != body {
				t.Errorf("%s: message %d is %q, %v, want %s", name, d.ID, one.Body, err, body)
			}
		}
		groups, err := storage.ErrorGroups(s, name)
		if err != nil || len(groups) != 1 || groups[0].Count != 2 || groups[0].Text != "error" {
			t.Errorf("%s: groups %+v, %v", name, groups, err)
		}
		var live []string
		for {
			d, ok, err := c.Reserve(name, storage.ReserveOptions{Unasked: true})
			if err != nil {
				t.Fatal(err)
			}
			if !ok {
				break
			}
			i, err := c.Info(name, storage.Pick{Receipt: d.Receipt})
			if err != nil {
				t.Fatal(err)
			}
			live = append(live, fmt.Sprintf("%s %d %q %q %v", d.Body, i.Deliveries, i.Trace, i.Error, i.Lease > 0))
		}
		want := []string{`back 0 "trace back" "error of back" true`, `released 1 "trace released" "failed" true`, `counted 2 "trace counted" "failed" true`,
			`before it 0 "trace before it" "" true`, `scheduled 0 "" "" false`}
		if fmt.Sprint(live) != fmt.Sprint(want) {
			t.Errorf("%s: got %q, want %q", name, live, want)
		}
	}
	if all := s.AllSettings(); len(all) != 4 || all[settings.Scope{Name: "dead-2.", Prefix: true}].MaxItems != 1000 {
		t.Errorf("settings %+v", all)
	}
	all := s.RecurringJobs()
	if len(all) != 2 {
		t.Fatalf("got the schedules %+v, want 2", all)
	}
	if !bytes.Equal(all[0].Body, []byte("scheduled")) || all[0].LastID == 0 {
		t.Errorf("first schedule: got body %q and last ID %d, want scheduled and an ID", all[0].Body, all[0].LastID)
	}
	runs := [2]int64{all[0].Last.UnixMilli(), all[0].Next.UnixMilli()}
	if want := [2]int64{goldenTime, 1 << 42}; runs != want {
		t.Errorf("first schedule: last and next run at %v, want %v", runs, want)
	}
}
