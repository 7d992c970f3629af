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

func (s *TableSpec) hasSpacers() bool { return s.Packable && s.GroupLen > maxSpacerKey }

// isSpacer reports whether a stored key belongs to a spacer.
func isSpacer(tables []TableSpec, stored []byte) bool {
	table := int(stored[0]) - prefixTable
	return table >= 0 && table < len(tables) && tables[table].hasSpacers() &&
		(len(stored) <= 1+maxSpacerKey || bytes.HasSuffix(stored[:len(stored)-1], []byte(rowSpacerMark)))
}

// Adjacent huge rows would also share a leaf, and adding one would rewrite up to five in memory. So each is followed by
// its own spacers, whose keys are the row's key, rowSpacerMark and a counter. Readers do not depend on them.
const (
	hugeRowBytes  = 1 << 20
	rowSpacers    = 4
	rowSpacerMark = "\xff\xffspacer"
)

// rowSpacerKeys returns the stored keys of the spacers that follow a plain row.
func (x *Tx) rowSpacerKeys(table int, stored, value []byte) (keys [][]byte) {
	if len(value) >= hugeRowBytes && len(stored)+len(rowSpacerMark) <= maxKeyLen && x.tree.tables[table].hasSpacers() {
		for i := range byte(rowSpacers) {
			keys = append(keys, slices.Concat(stored, []byte(rowSpacerMark), []byte{i}))
		}
	}
	return keys
}

// insertPlain adds a plain row and its spacers to a packed table.
func (x *Tx) insertPlain(table int, stored, value []byte) error {
	err := x.put(stored, value, x.groupDelta(table, stored))
	for _, key := range x.rowSpacerKeys(table, stored, value) {
		if err == nil {
			err = x.putRaw(key, nil)
		}
	}
	return err
}

// removePlain removes a plain row, and its spacers if it has any.
func (x *Tx) removePlain(table int, stored []byte) (old []byte, found bool, err error) {
	old, found, err = x.remove(stored, x.groupDelta(table, stored))
	for _, key := range x.rowSpacerKeys(table, stored, old) {
		if err == nil {
			_, _, err = x.remove(key, nil)
		}
	}
	return old, found, err
}

// putSpacers writes the spacers at both ends of a table, if it is a kind of table that has them.
func (x *Tx) putSpacers(table int) error {
	if !x.tree.tables[table].hasSpacers() {
		return nil
	}
	for i, key := range spacerKeys {
		var padding []byte
		if i == 0 || i == len(spacerKeys)-1 {
			padding = make([]byte, x.src.pageSize/2)
		}
		if err := x.putRaw(append([]byte{tablePrefix(table)}, key...), padding); err != nil {
			return err
		}
	}
	return nil
}

// mayHavePlainRows reports whether a table has plain rows other than spacers, or corruption that could hide some.
func (v *View) mayHavePlainRows(table int) bool {
	first, _ := scanRange(table, make([]byte, v.tables[table].GroupLen), nil)
	for err := v.cur.seek(first); err == nil; err = v.cur.next() {
		if key, _, ok := v.cur.row(); !ok || key[0] != first[0] {
			return ok && v.cur.checkWithinLeaf(key) != nil
		} else if !isSpacer(v.tables, key) {
			break
		}
	}
	return true
}
