package tree

import (
	"bytes"
	"slices"
)

// bbolt rewrites a whole leaf for any change, and never splits a leaf of four rows or fewer. Without small plain rows
// around it, a huge row would share its leaf with rows of the adjacent tables and be rewritten with them. Four spacer
// rows at each end of a table prevent that. The inner three fill the huge row's leaf. The outer one keeps the next leaf
// more than half full, so that a delete does not make bbolt merge the two.
//
// A spacer's key is shorter than the table's GroupLen, so it cannot be the key of a row.
var spacerKeys = [...]string{
	"", "\x00", "\x00\x00", "\x00\x00\x00",
	"\xff\xff\xfc", "\xff\xff\xfd", "\xff\xff\xfe", "\xff\xff\xff",
}

const maxSpacerKey = 3

// hasSpacers reports whether the table uses spacers: padding rows that keep a huge row from sharing a leaf page with
// other data. Its own keys must be longer than those in spacerKeys, so that the two cannot be confused.
func (s *TableSpec) hasSpacers() bool { return s.Packable && s.GroupLen > maxSpacerKey }

// isSpacer reports whether storedKey belongs to a spacer, a padding row that readers skip.
func isSpacer(tables []TableSpec, storedKey []byte) bool {
	table := int(storedKey[0]) - prefixTable
	inTable := table >= 0 && table < len(tables)
	if !inTable || !tables[table].hasSpacers() {
		return false
	}

	// The spacers at the ends of a table have shorter keys than any row.
	keyLen := len(storedKey) - 1 // without the table's byte
	if keyLen <= maxSpacerKey {
		return true
	}

	// Those after a huge row end with rowSpacerMark and a one-byte counter.
	withoutCounter := storedKey[:len(storedKey)-1]
	return bytes.HasSuffix(withoutCounter, []byte(rowSpacerMark))
}

// Adjacent huge rows would also share a leaf, and adding one would rewrite up to five in memory. So each is followed by
// its own spacers, whose keys are the row's key, rowSpacerMark and a counter. Readers do not depend on them.
const (
	hugeRowBytes  = 1 << 20
	rowSpacers    = 4
	rowSpacerMark = "\xff\xffspacer"
)

// rowSpacerKeys returns the keys of a row's spacers, or nil if it has none. Spacers are empty rows after a huge one.
// They keep the next huge row out of its leaf page, which bbolt rewrites whole on any change.
func (x *Tx) rowSpacerKeys(table int, storedKey, value []byte) (keys [][]byte) {
	isHuge := len(value) >= hugeRowBytes
	suffixFits := len(storedKey)+len(rowSpacerMark) <= maxKeyLen
	if !isHuge || !suffixFits {
		return nil
	}
	if !x.tree.tables[table].hasSpacers() {
		return nil
	}

	for counter := range byte(rowSpacers) {
		key := slices.Concat(storedKey, []byte(rowSpacerMark), []byte{counter})
		keys = append(keys, key)
	}
	return keys
}

// insertPlain stores a row as a bbolt value of its own. After a huge row, it adds spacers: empty rows that keep other
// huge rows out of its leaf page.
func (x *Tx) insertPlain(table int, storedKey, value []byte) error {
	totals := x.groupDelta(table, storedKey) // the row count and digest that put must update
	if err := x.put(storedKey, value, totals); err != nil {
		return err
	}

	for _, spacerKey := range x.rowSpacerKeys(table, storedKey, value) {
		if err := x.putRaw(spacerKey, nil); err != nil {
			return err
		}
	}
	return nil
}

// removePlain removes a row that has a bbolt value of its own, and any spacers (padding rows) that follow it.
func (x *Tx) removePlain(table int, storedKey []byte) (old []byte, found bool, err error) {
	totals := x.groupDelta(table, storedKey) // the row count and digest that remove must update
	old, found, err = x.remove(storedKey, totals)
	if err != nil {
		return old, found, err
	}

	for _, spacerKey := range x.rowSpacerKeys(table, storedKey, old) {
		if _, _, err := x.remove(spacerKey, nil); err != nil { // spacers belong to no totals
			return old, found, err
		}
	}
	return old, found, nil
}

// putSpacers writes dummy rows at both ends of a table, if it needs them. They keep its huge rows from sharing a leaf
// page with other tables, and being rewritten whenever those change.
func (x *Tx) putSpacers(table int) error {
	if !x.tree.tables[table].hasSpacers() {
		return nil
	}

	for i, key := range spacerKeys {
		// The outermost spacers keep their leaves over half full, so that bbolt does not merge those with a neighbor.
		var padding []byte
		isOutermost := i == 0 || i == len(spacerKeys)-1
		if isOutermost {
			padding = make([]byte, x.src.pageSize/2)
		}

		storedKey := append([]byte{tablePrefix(table)}, key...)
		if err := x.putRaw(storedKey, padding); err != nil {
			return err
		}
	}
	return nil
}

// mayHavePlainRows reports whether a table has a row with a bbolt value of its own, or corruption that could hide one.
// Spacers, which are only padding, do not count.
func (v *View) mayHavePlainRows(table int) bool {
	lowestKey := make([]byte, v.tables[table].GroupLen)
	first, _ := scanRange(table, lowestKey, nil)
	if err := v.cur.seek(first); err != nil {
		return true // corruption could hide a row
	}

	for {
		key, _, ok := v.cur.row()
		if !ok {
			return false // the end of the file
		}
		if tableOf(key) != table {
			// The table ends here, unless corruption has put this row in the wrong page.
			misplaced := v.cur.checkWithinLeaf(key) != nil
			return misplaced
		}
		if !isSpacer(v.tables, key) {
			return true
		}

		if err := v.cur.next(); err != nil {
			return true // corruption could hide a row
		}
	}
}
