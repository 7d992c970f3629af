package queue

import (
	"iter"
	"slices"
	"strings"
)

// The admin state is a small replicated key-value map, held in memory, for bulk actions, audit entries and marks. Its
// writers bound its size. A change is visible as soon as it is proposed, and values are immutable.

// SetAdmin sets a key to a copy of value, without a record. An empty value deletes the key.
func (ix *Index) SetAdmin(key string, value []byte) {
	ix.adminVersion++
	if len(value) == 0 {
		ix.admin.Delete(key)
	} else {
		ix.admin.Set(key, slices.Clone(value))
	}
}

// ProposeAdmin calls SetAdmin and returns the Op that records the change.
func (ix *Index) ProposeAdmin(key string, value []byte) Op {
	ix.SetAdmin(key, value)
	return Op{Kind: KindAdmin, Staged: true, Name: []byte(key), Value: value}
}

// Admin returns the value of a key, or nil.
func (ix *Index) Admin(key string) []byte {
	value, _ := ix.admin.Get(key)
	return value
}

// AdminRange yields the keys that have a prefix, in order and without it. The state must not change during the
// iteration.
func (ix *Index) AdminRange(prefix string) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		entriesOf(ix.admin).Ascend(prefix, func(key string, value []byte) bool {
			rest, ok := strings.CutPrefix(key, prefix)
			if !ok {
				return false // past the last key with the prefix
			}
			return yield(rest, value)
		})
	}
}

// AdminVersion increases with every change of the admin state.
func (ix *Index) AdminVersion() uint64 { return ix.adminVersion }
