// Package keysort orders records by binary keys. It is a radix sort that skips the bytes which all keys share, and never moves a
// record, so it suits large records with keys made of big-endian integers.
//
// Start reading at [Sorter.Order].
package keysort

import (
	"bytes"
	"iter"
	"slices"
)

const (
	maxKeyLen     = 32 // longer keys fall back to a comparison sort
	minRadix      = 48 // fewer keys fall back to a comparison sort
	maxRadixBytes = 4  // key bytes in an item
)

// item holds a record's index, and the bytes of its key that the current pass sorts by.
type item struct {
	digits [maxRadixBytes]byte
	index  uint32
}

// Sorter holds reusable memory. The zero value is ready to use.
type Sorter struct{ items, spare []item }

// Order yields the indexes 0 to count-1 in the order of their keys. The result is valid until the next call.
func (s *Sorter) Order(count int, key func(i int) []byte) iter.Seq[int] {
	// Resize both buffers to count items, reusing their memory.
	s.items = slices.Grow(s.items[:0], count)[:count]
	s.spare = slices.Grow(s.spare[:0], count)[:count]

	for i := range s.items {
		s.items[i].index = uint32(i)
	}
	s.sort(s.items, key)

	return func(yield func(int) bool) {
		for _, sorted := range s.items {
			if !yield(int(sorted.index)) {
				return
			}
		}
	}
}

// sort radix-sorts items by the first four key bytes that vary, and then recursively sorts each run of ties. key
// returns the key for an item's index.
func (s *Sorter) sort(items []item, key func(int) []byte) {
	compare := func(a, b item) int {
		keyA := key(int(a.index))
		keyB := key(int(b.index))
		return bytes.Compare(keyA, keyB)
	}
	if slices.IsSortedFunc(items, compare) {
		return
	}

	offsets := varyingOffsets(items, key)
	if len(offsets) == 0 { // the keys do not suit a radix sort
		slices.SortFunc(items, compare)
		return
	}

	s.sortByOffsets(items, key, offsets)

	// Later bytes break the ties. If fewer bytes vary than an item holds, tied keys are equal.
	if len(offsets) == maxRadixBytes {
		s.sortTies(items, key)
	}
}

// sortByOffsets copies the key bytes at the offsets into the items' digits, and sorts the items by them.
func (s *Sorter) sortByOffsets(items []item, key func(int) []byte, offsets []int) {
	for i := range items {
		itemKey := key(int(items[i].index))
		for position, offset := range offsets {
			items[i].digits[position] = itemKey[offset]
		}
	}

	// Each pass is stable, so sorting from the last digit to the first orders the items by all of them.
	for position := range slices.Backward(offsets) {
		s.sortByDigit(items, position)
	}
}

// sortTies sorts each run of items that have the same digits.
func (s *Sorter) sortTies(items []item, key func(int) []byte) {
	for len(items) > 0 {
		tied := 1
		for tied < len(items) && items[tied].digits == items[0].digits {
			tied++
		}

		if tied > 1 {
			s.sort(items[:tied], key)
		}
		items = items[tied:]
	}
}

// varyingOffsets returns the byte offsets at which the items' keys are not all equal, but only the first maxRadixBytes
// of them. It returns nil if the keys do not suit a radix sort: they are too few, too long or of different lengths.
func varyingOffsets(items []item, key func(int) []byte) (offsets []int) {
	first := key(int(items[0].index))
	if len(items) < minRadix || len(first) > maxKeyLen {
		return nil
	}

	// For each offset, collect the bits in which any key differs from the first. XOR does so without a branch.
	var differingBits [maxKeyLen]byte
	for _, other := range items {
		otherKey := key(int(other.index))
		if len(otherKey) != len(first) {
			return nil
		}

		for i, keyByte := range otherKey {
			differingBits[i] |= keyByte ^ first[i]
		}
	}

	for i, bits := range differingBits {
		if bits != 0 && len(offsets) < maxRadixBytes {
			offsets = append(offsets, i)
		}
	}

	return offsets
}

// sortByDigit sorts items by their digit at one position. It uses a counting sort, which keeps ties in their order.
func (s *Sorter) sortByDigit(items []item, position int) {
	// Count the items that have each digit.
	var next [256]uint32
	for i := range items {
		digit := items[i].digits[position]
		next[digit]++
	}

	// Turn each count into the index at which that digit's items start: the counts 2, 1, 3 become 0, 2, 3.
	var start uint32
	for digit, count := range next {
		next[digit] = start
		start += count
	}

	// Move each item to the next free slot for its digit.
	for i := range items {
		digit := items[i].digits[position]
		slot := &next[digit]
		s.spare[*slot] = items[i]
		*slot++
	}

	copy(items, s.spare)
}
