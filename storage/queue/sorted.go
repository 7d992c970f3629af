package queue

import (
	"cmp"

	"github.com/tidwall/btree"
)

// The index keeps its B-trees behind the interfaces in this file, to shorten builds. If a field of Index had the type
// btree.BTreeG[T], every package that imports Index, even indirectly, would compile all methods of that type again.
// Together, that takes several seconds per package.
//
// Iteration is done by functions instead of methods: a closure that is passed through an interface is allocated on the
// heap.

// sortedSet is a *btree.BTreeG without locks.
type sortedSet[T any] interface {
	Len() int
	Get(key T) (item T, found bool)
	GetAt(index int) (item T, found bool)
	Min() (item T, found bool)
	Set(item T) (previous T, replaced bool)
	Load(item T) (previous T, replaced bool) // like Set, but faster for an item that sorts last
	Delete(key T) (item T, found bool)
	PopMin() (item T, found bool)
	Clear()
}

// newSortedSet returns an empty set that is ordered by less. It is not safe for concurrent use.
func newSortedSet[T any](less func(a, b T) bool) sortedSet[T] {
	return btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})
}

// scan calls visit for each item in order, until visit returns false.
func scan[T any](set sortedSet[T], visit func(T) bool) {
	set.(*btree.BTreeG[T]).Scan(visit)
}

// ascend calls visit, in order, for each item that is not less than from, until visit returns false.
func ascend[T any](set sortedSet[T], from T, visit func(T) bool) {
	set.(*btree.BTreeG[T]).Ascend(from, visit)
}

// sortedMap is a *btree.Map.
type sortedMap[K cmp.Ordered, V any] interface {
	Len() int
	Get(key K) (value V, found bool)
	Values() []V
	Set(key K, value V) (previous V, replaced bool)
	Delete(key K) (value V, found bool)
}

func newSortedMap[K cmp.Ordered, V any]() sortedMap[K, V] {
	return new(btree.Map[K, V])
}

// entriesOf returns the B-tree of m, for iterating or copying it.
func entriesOf[K cmp.Ordered, V any](m sortedMap[K, V]) *btree.Map[K, V] {
	return m.(*btree.Map[K, V])
}
