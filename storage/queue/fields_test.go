package queue

import (
	"reflect"
	"slices"
	"strings"
	"testing"
)

// A new field fails this test until it is set here, and then unless every path keeps it or is known to drop it.
func TestEveryFieldIsCopied(t *testing.T) {
	text := []byte("t")
	all := &Fields{Stamp: 1, ErrorClass: 1, Lease: 1, Died: 1, Next: 1, Back: 1, Position: 1, First: 1, Last: 1, Suspect: true,
		Trace: text, Error: text, ErrorClassText: text, RecurringJob: text, Worker: text, Class: text,
		GroupName: "g", GroupHash: HashGroup("g"), GroupLimit: 1, Holds: true, Key: "k",
		Batch: 1, BatchResult: &BatchStatus{BatchName{"q", "b"}, 1, BatchClosed, 2, false, 12, 0, 3, 4, 5}}
	decoded, err := DecodeFields(AppendFields(nil, all))
	if err != nil {
		t.Fatal(err)
	}
	timer := Timer{Stamp: 1, Position: 1, GroupHash: all.GroupHash, Stored: &Row{More: all}}

	const ofDeath = "Died ErrorClass Worker Suspect "
	for path, tt := range map[string]struct {
		got     *Fields
		dropped string
	}{
		"encoding": {decoded, ""},
		"replay":   {KeptFields(all), "Next ErrorClassText RecurringJob Class Holds"},
		"redrive":  {newRedrivenMessage(nil, &Row{More: all}, 1).fields, ofDeath + "Position Holds"},
		"expiry":   {timer.stubMessage(LaneReady).fields, ofDeath + "Holds"},
		"update":   {all.copyToPlace(all), ofDeath},
	} {
		for field, want := range reflect.ValueOf(*all).Fields() {
			if want.IsZero() {
				t.Fatalf("this test does not set %s", field.Name)
			}
			if slices.Contains(strings.Fields(tt.dropped), field.Name) {
				want = reflect.Zero(field.Type)
			}
			if got := reflect.ValueOf(*tt.got).FieldByName(field.Name); !reflect.DeepEqual(got.Interface(), want.Interface()) {
				t.Errorf("%s: %s is %v, want %v", path, field.Name, got, want)
			}
		}
	}
}
