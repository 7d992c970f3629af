package keysort

import (
	"bytes"
	"slices"
	"testing"

	"qserver/e2e/support/testmode"
)

func TestOrderMatchesComparisonSort(t *testing.T) {
	r := testmode.Rand(t)
	var s Sorter
	for round := range 200 {
		values := make([]int, r.IntN(maxKeyLen+4)) // how many each byte takes
		for i := range values {
			values[i] = []int{1, 1, 1, 2, 2, 3, 256}[r.IntN(7)]
		}
		keys := make([][]byte, r.IntN(1<<r.IntN(13)))
		for i := range keys {
			for _, n := range values {
				keys[i] = append(keys[i], byte(r.IntN(n)))
			}
			if round%10 == 0 {
				keys[i] = keys[i][:r.IntN(len(values)+1)]
			}
		}
		var got [][]byte
		seen := make(map[int]bool)
		for i := range s.Order(len(keys), func(i int) []byte { return keys[i] }) {
			got, seen[i] = append(got, keys[i]), true
		}
		slices.SortFunc(keys, bytes.Compare)
		if len(seen) != len(keys) || !slices.EqualFunc(got, keys, bytes.Equal) {
			t.Fatalf("round %d: wrong order of %d keys", round, len(keys))
		}
	}
}
