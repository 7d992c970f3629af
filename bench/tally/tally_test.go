package tally

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tally Tally
		for _, m := range []struct {
			acknowledged bool
			finishes     int
		}{{true, 1}, {false, 0}, {true, 0}, {true, 3}, {false, 1}, {true, 0}} {
			n, body := tally.Next()
			if m.acknowledged {
				tally.Acknowledge(n)
			}
			for range m.finishes {
				tally.Finish(body)
			}
			time.Sleep(time.Second)
		}
		got := tally.Counts(time.Now())
		if want := (Counts{Acknowledged: 4, Lost: 2, Repeated: 2, OldestLoss: 4 * time.Second}); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
		got.Add(Counts{1, 1, 1, 1, time.Second})
		if want := (Counts{5, 3, 3, 1, 4 * time.Second}); got != want {
			t.Errorf("sum: got %+v, want %+v", got, want)
		}
	})
}

func TestWrongBodyIsCorruptAndLeavesItsMessageLost(t *testing.T) {
	for name, wrong := range map[string][]byte{
		"empty":        nil,
		"truncated":    body(0)[:bodySize-1],
		"zeroed":       make([]byte, bodySize),
		"mixed":        slices.Concat(body(0)[:100], body(1)[100:]),
		"never issued": body(1),
		"negative":     body(-1),
	} {
		var tally Tally
		n, _ := tally.Next()
		tally.Acknowledge(n)
		tally.Finish(wrong)
		if c := tally.Counts(time.Now()); c.Corrupt != 1 || c.Lost != 1 {
			t.Errorf("%s: got %+v, want one corrupt and one lost", name, c)
		}
	}
}
