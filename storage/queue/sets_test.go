package queue

import (
	"cmp"
	"slices"
	"testing"

	"qserver/e2e/support/testmode"
)

func TestDelayedSetMatchesSortedSlice(t *testing.T) {
	r := testmode.Rand(t)
	order := func(a, b *Message) int { return cmp.Or(cmp.Compare(a.Due, b.Due), cmp.Compare(a.ID, b.ID)) }
	s := newDelayedSet()
	var want []*Message
	for step := range 30_000 {
		m := &Message{ID: r.Uint64N(5 * idsPerBucket), Due: 1 + r.Int64N(6), LSN: r.Uint64N(4)}
		at, has := slices.BinarySearchFunc(want, m, order)
		if got, ok := s.Get(m); ok != has || has && got != want[at] {
			t.Fatalf("step %d: Get returned %v, want found = %v", step, got, has)
		}
		switch growing := step/1000%2 == 0; {
		case step%777 == 0:
			var all []*Message
			s.each(func(m *Message) { all = append(all, m) })
			if slices.SortFunc(all, order); !slices.Equal(all, want) {
				t.Fatalf("step %d: each visited the wrong messages", step)
			}
		case !has && (r.IntN(4) > 0) == growing:
			s.Set(m)
			want = slices.Insert(want, at, m)
		case len(want) > 0:
			at = r.IntN(2) * r.IntN(len(want))
			s.Delete(want[at])
			s.Delete(want[at]) // absent
			want = slices.Delete(want, at, at+1)
		}
		first, ok := s.Min()
		if s.Len() != len(want) || ok != (len(want) > 0) {
			t.Fatalf("step %d: %d messages, has a first: %v, want %d", step, s.Len(), ok, len(want))
		}
		if ok && first != want[0] {
			t.Fatalf("step %d: the first is %v, want %v", step, first, want[0])
		}
		if !ok && len(s.buckets) > 0 {
			t.Fatalf("step %d: the empty set has %d buckets, want none", step, len(s.buckets))
		}
	}
}

func TestRemovedSetForgetsInLogOrder(t *testing.T) {
	var s removedSet
	ids := testmode.Rand(t).Perm(200)
	for lsn, id := range ids {
		s.add(uint64(id), uint64(lsn))
	}
	for released := range ids {
		s.release(uint64(released))
		for lsn, id := range ids {
			if got := s.has(uint64(id)); got != (lsn > released) {
				t.Fatalf("released up to %d: has the removal at %d = %v", released, lsn, got)
			}
		}
	}
}
