package tree

import (
	"bytes"
	"slices"
)

// storedRange is the range [first, end) of stored keys. Removing the first prefixLen bytes from one gives the row's
// key.
type storedRange struct {
	first, end []byte
	prefixLen  int
}

// Sample calls fn for at most limit of a table's keys in [from, to). The bound to must not be nil. The keys are spread
// evenly by size, so a prefix with a tenth of the bytes gets about a tenth of them.
//
// The keys are unsorted and unverified: one may be malformed, or belong to a deleted row. Sample reads fewer than limit
// pages per level of the tree.
func (v *View) Sample(table int, from, to []byte, limit int, fn func(key []byte)) error {
	packed, err := v.packed(table) // nil unless the table packs its small rows into sorted runs
	if err != nil {
		return err
	}

	// A table's rows can be stored under several key prefixes, so [from, to) becomes one range per prefix.
	ranges := storedRanges(table, packed, from, to)

	// spreadKeys may return more than limit keys, so pick from them at even intervals.
	keys, err := v.spreadKeys(ranges, limit)
	sampleSize := min(limit, len(keys)) // the keys found before an error are used too
	for i := range sampleSize {
		key := keys[i*len(keys)/sampleSize]
		for _, keyRange := range ranges {
			if keyRange.contains(key) {
				fn(keyRange.stripPrefix(key))
			}
		}
	}
	return err
}

// storedRanges returns where a table's rows with keys in [from, to) are stored. packed is nil if it has no runs.
func storedRanges(table int, packed *packedTable, from, to []byte) []storedRange {
	// The rows may be stored plain or in any run, and each of these places has its own key prefix.
	first, end := scanRange(table, from, to)
	ranges := []storedRange{{first: first, end: end, prefixLen: 1}}
	if packed == nil {
		return ranges
	}

	for _, run := range packed.runs {
		prefix := runPrefix(table, run.id)
		ranges = append(ranges, storedRange{
			first:     slices.Concat(prefix, from),
			end:       slices.Concat(prefix, to),
			prefixLen: len(prefix),
		})
	}
	return ranges
}

func (r storedRange) contains(storedKey []byte) bool { return r.overlaps(storedKey, storedKey) }

// stripPrefix returns the row's key for a stored key in r.
func (r storedRange) stripPrefix(storedKey []byte) []byte { return storedKey[r.prefixLen:] }

// overlaps reports whether r overlaps the inclusive key range [low, high]. A nil high means no upper bound.
func (r storedRange) overlaps(low, high []byte) bool {
	endsBeforeLow := bytes.Compare(low, r.end) >= 0
	if endsBeforeLow {
		return false
	}

	return high == nil || bytes.Compare(high, r.first) >= 0
}

// spreadKeys returns keys that are spread over ranges, for sampling them without reading all their rows. It descends
// the B+ tree level by level, following only the keys that lead into ranges. It returns those of the first level that
// has at least minKeys, or else those of the leaves.
func (v *View) spreadKeys(ranges []storedRange, minKeys int) (keys [][]byte, err error) {
	guard := v.src.beginGuardedRead() // a bad page can cause a panic, which is the only source of err
	defer guard.recoverAsCorruption(&err)

	levelPages := []uint64{v.src.root}
	for range maxDepth {
		if len(levelPages) == 0 || len(keys) >= minKeys {
			break
		}

		var nextLevelPages []uint64
		keys = keys[:0] // this level's keys replace those of the level above
		for _, id := range levelPages {
			page, err := v.src.loadByID(id)
			if err != nil {
				continue // a sample can do without a corrupt page
			}

			for i := range page.count {
				if !page.elementOverlaps(i, ranges) {
					continue
				}

				keys = append(keys, page.key(i))
				if !page.leaf {
					nextLevelPages = append(nextLevelPages, page.child(i))
				}
			}
		}
		levelPages = nextLevelPages
	}
	return keys, nil
}

// elementOverlaps reports whether row i of a leaf, or the subtree of child i of a branch, overlaps one of ranges.
func (p *page) elementOverlaps(i int, ranges []storedRange) bool {
	// A branch's last child has no upper bound.
	var upperBound []byte
	if p.leaf {
		upperBound = p.key(i)
	} else if i+1 < p.count {
		upperBound = p.key(i + 1)
	}

	return slices.ContainsFunc(ranges, func(keyRange storedRange) bool {
		return keyRange.overlaps(p.key(i), upperBound)
	})
}
