package storage

import (
	"encoding/json"
	"maps"
	"reflect"
	"testing"
)

func TestOlderMastersResumeOnlyActionsThatTheyKnow(t *testing.T) {
	some := MessageFilter{IDs: []uint64{1, 2}}
	for name, tt := range map[string]struct {
		request ActionRequest
		spared  map[uint64]bool
		known   bool
	}{
		"all":         {known: true},
		"none":        {request: ActionRequest{Filter: MessageFilter{IDs: []uint64{}}}, known: true},
		"some":        {request: ActionRequest{Filter: some}, known: true},
		"by time":     {request: ActionRequest{SelectedMS: 1}},
		"spared":      {spared: map[uint64]bool{7: true}},
		"group limit": {request: ActionRequest{Filter: some, GroupLimit: 1}},
		"class":       {request: ActionRequest{Filter: MessageFilter{Class: "A"}}, spared: map[uint64]bool{7: true}},
		"search":      {request: ActionRequest{Filter: MessageFilter{Search: "%\xff", IgnoreCase: true, IDs: some.IDs}}},
		"no match":    {request: ActionRequest{Filter: MessageFilter{Class: "A", IDs: []uint64{}}}},
	} {
		value := encodeIDs(&tt.request, tt.spared)
		if err := json.Unmarshal(value, new([]uint64)); (err == nil) != tt.known { // as d15a7e8 and 19dd4a1a do
			t.Errorf("%s: an older master reads %s with the error %v", name, value, err)
		}
		if f := tt.request.Filter; f.Class+f.Search != "" && json.Unmarshal(value, new(storedIDs)) == nil { // the second try of aa84459d
			t.Errorf("%s: an older master reads %s", name, value)
		}
		if tt.request.Filter.parsesBodies() && json.Unmarshal(value, new([1]storedIDs)) == nil {
			t.Errorf("%s: a master of 1.4 reads %s", name, value)
		}
		request, _ := encodeRequest(tt.request)
		got, _ := decodeRequest(request)
		if spared, err := decodeIDs(value, &got); err != nil || !maps.Equal(spared, tt.spared) || !reflect.DeepEqual(got.Filter, tt.request.Filter) {
			t.Errorf("%s: %s is read as %v, sparing %v, %v", name, value, got.Filter.IDs, spared, err)
		}
	}
}

// A search or a job class can match more than it did in 1.4, where it was confirmed.
func TestOlderSelectorResumesOnlyWithItsIDs(t *testing.T) {
	for value, want := range map[string]error{`[{"Selected":[1],"Spared":null}]`: nil, `[{"Selected":null,"Spared":null}]`: errOlderSelector} {
		for _, f := range []MessageFilter{{Search: "x"}, {Class: "x"}} {
			if _, err := decodeIDs([]byte(value), &ActionRequest{Filter: f}); err != want {
				t.Errorf("%s with %+v: got %v, want %v", value, f, err, want)
			}
		}
	}
}

// Released versions read and write actionProgress.Until with these meanings.
func TestStoredCutoff(t *testing.T) {
	c := cutoff{arrival: 1, receipt: 2, deathLSN: 3}
	for state, want := range map[MessageState]uint64{Ready: 1, Delayed: 1, Reserved: 2, Dead: 3} {
		if got := *c.forState(state); got != want {
			t.Errorf("state %v stores %d of %+v, want %d", state, got, c, want)
		}
	}
}

// Release 1.5 also matches a value's encoding, and misses some values.
func TestSearchWithoutIDsDoesNotResumeAcrossRelease15(t *testing.T) {
	r := ActionRequest{State: Dead, Filter: MessageFilter{Search: "18"}}
	value := encodeIDs(&r, nil)
	if json.Unmarshal(value, new([1][1]storedIDs)) == nil {
		t.Errorf("a master of 1.5 reads %s, want an error", value)
	}
	if _, err := decodeIDs(value, &r); err != nil {
		t.Errorf("decodeIDs(%s) = %v, want no error", value, err)
	}

	const older = `[[{"Selected":null,"Spared":null}]]`
	if _, err := decodeIDs([]byte(older), &r); err != errOlderSelector {
		t.Errorf("decodeIDs(%s) = %v, want %v", older, err, errOlderSelector)
	}
}

// Release 1.6 searches for a match row only as a phrase, and so selects fewer jobs.
func TestMatchRowKeepsItsMeaningAcrossRelease16(t *testing.T) {
	body := []byte(`{"order":4999}`)
	for _, ids := range [][]uint64{nil, {1}} {
		r := ActionRequest{Filter: MessageFilter{Search: "order: 4999", IDs: ids}}
		value := encodeIDs(&r, nil)
		if json.Unmarshal(value, new([1][1][1]storedIDs)) == nil || json.Unmarshal(value, new([1][1]storedIDs)) == nil {
			t.Errorf("a master of 1.6 reads %s, want an error", value)
		}
		if _, err := decodeIDs(value, &r); err != nil || !r.Filter.search().Check(body, 0).Matched {
			t.Errorf("decodeIDs(%s) = %v, want a search that finds %s", value, err, body)
		}
	}

	const older = `[[[{"Selected":null,"Spared":null}]]]`
	r := ActionRequest{Filter: MessageFilter{Search: "order: 4999"}}
	if _, err := decodeIDs([]byte(older), &r); err != nil || r.Filter.search().Check(body, 0).Matched {
		t.Errorf("decodeIDs(%s) = %v, want a search that does not find %s", older, err, body)
	}
}

func TestStoredActionsKeepTheirMeaning(t *testing.T) {
	byError := MessageFilter{ErrorClass: 7, HasErrorClass: true, MoreErrorClasses: []uint64{8}}
	for stored, want := range map[string]ActionRequest{
		`{"Queue":"a","To":"b","Do":0,"State":0}`:                                  {Queue: "a", To: "b", Do: Redrive, State: Ready},
		`{"Do":1,"State":3,"Filter":{"Group":7,"HasGroup":true,"MoreGroups":[8]}}`: {Do: Delete, State: Dead, Filter: byError},
		`{"Do":2,"State":2,"Filter":{"GroupName":"g"}}`:                            {Do: Release, State: Reserved, Filter: MessageFilter{GroupName: "g"}},
		`{"Do":3,"State":1}`: {Do: MarkDead, State: Delayed},
	} {
		if got, err := decodeRequest([]byte(stored)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, %v; want %+v", stored, got, err, want)
		}
	}
}

// Release 2.0 takes "customer 4711" only for a phrase, so its action must not go on to select by field.
func TestSearchKeepsTheMeaningOfRelease20(t *testing.T) {
	filter := MessageFilter{Search: "customer 4711"}
	for value, want := range map[string]bool{
		`[[[{"Selected":null,"Spared":null}]]]`:                false,
		string(encodeIDs(&ActionRequest{Filter: filter}, nil)): true,
	} {
		resumed := ActionRequest{Filter: filter}
		_, err := decodeIDs([]byte(value), &resumed)
		if got := resumed.Filter.search().Check([]byte(`{"customer":4711}`), 0).Matched; got != want || err != nil {
			t.Errorf("%s: selects by field: got %v, %v; want %v", value, got, err, want)
		}
	}
}
