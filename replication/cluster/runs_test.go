package cluster

import (
	"bytes"
	"testing"

	"qserver/storage/replica"
	"qserver/storage/ulog"
)

// TestRunParts splits runs, loses leaders between their parts, and puts them together again.
func TestRunParts(t *testing.T) {
	run := func(size int, after uint64) *replica.Run {
		return &replica.Run{After: ulog.Position{LSN: after}, End: ulog.Position{LSN: after + 1}, Records: bytes.Repeat([]byte{byte(after)}, size)}
	}
	type piece struct {
		*replica.Run
		term        uint64
		first, last int // parts that are in the log
	}
	small, large, other := run(100, 1), run(5*maxPartBytes/2, 2), run(2*maxPartBytes, 2)
	for _, tt := range []struct {
		name string
		log  []piece
		want []*replica.Run
	}{
		{"whole", []piece{{small, 1, 1, 1}, {large, 1, 1, 3}, {small, 1, 1, 1}}, []*replica.Run{small, large, small}},
		{"its leader was lost, and the next has staged the same", []piece{{large, 1, 1, 2}, {large, 2, 1, 3}}, []*replica.Run{large}},
		{"the next has staged something else", []piece{{large, 1, 1, 2}, {other, 2, 1, 2}}, []*replica.Run{other}},
		{"the next has staged something small", []piece{{large, 1, 1, 2}, {small, 2, 1, 1}, {large, 2, 1, 3}}, []*replica.Run{small, large}},
		{"twice without an end", []piece{{large, 1, 1, 1}, {large, 2, 1, 1}, {large, 3, 1, 3}}, []*replica.Run{large}},
		{"the beginning is not there", []piece{{large, 1, 2, 3}, {small, 1, 1, 1}}, []*replica.Run{small}},
	} {
		var a runAssembler
		var got []replica.Run
		for _, p := range tt.log {
			for _, data := range splitRun(&replica.Run{After: p.After, End: p.End, Records: bytes.Clone(p.Records)}, p.term)[p.first-1 : p.last] {
				part, err := parsePart(data)
				if err != nil {
					t.Fatal(err)
				}
				if r, whole := a.add(part); whole {
					got = append(got, r)
				}
			}
		}
		if len(got) != len(tt.want) {
			t.Errorf("%s: got %d runs, want %d", tt.name, len(got), len(tt.want))
			continue
		}
		for i, r := range got {
			if r.After != tt.want[i].After || r.End != tt.want[i].End || !bytes.Equal(r.Records, tt.want[i].Records) {
				t.Errorf("%s: run %d is another one: %d bytes after %d", tt.name, i, len(r.Records), r.After.LSN)
			}
		}
	}
}
