package cluster

import (
	"testing"
)

func TestLineageForked(t *testing.T) {
	at := func(lsn uint64, epochs ...epoch) lineage {
		return lineage{Cluster: "c", History: [16]byte{1}, LSN: lsn, Epochs: epochs}
	}
	first, second, rival := epoch{Number: 2, Nonce: 1, LSN: 1}, epoch{Number: 3, Nonce: 2, LSN: 10}, epoch{Number: 3, Nonce: 3, LSN: 10}
	stranger := at(20, first, rival)
	stranger.History[0]++
	for _, tt := range []struct {
		name  string
		other lineage
		want  bool
	}{
		{"equal", at(20, first, second), false},
		{"behind in the same epoch", at(10, first, second), false},
		{"at the end of the previous epoch", at(9, first), false},
		{"one record more in the previous epoch", at(10, first), true},
		{"ahead in the previous epoch", at(99, first), true},
		{"another epoch with the same number and LSN", at(20, first, rival), true},
		{"the common epochs are forgotten", at(99, epoch{Number: 40, LSN: 50}), false},
		{"another history", stranger, false},
		{"no history yet", lineage{Cluster: "c", LSN: 20}, false},
	} {
		if own := at(20, first, second); own.forked(tt.other) != tt.want || tt.other.forked(own) != tt.want {
			t.Errorf("%s: want %v in both directions", tt.name, tt.want)
		}
	}
}
