package tree

import "fmt"

// The row operations of a write transaction. Each chooses between a table's plain rows and its sorted runs.

// Put stores a row, replacing any row with the same key. key and value are copied.
func (x *Tx) Put(table int, key, value []byte) error {
	const isNew = false
	return x.store(table, key, value, isNew)
}

// Insert stores a new row. The table must not already have the key. That promise makes Insert faster than Put in a
// packed table, which need not search its runs for an old version.
func (x *Tx) Insert(table int, key, value []byte) error {
	const isNew = true
	return x.store(table, key, value, isNew)
}

// store adds or replaces a row, for Put and Insert. isNew promises that the key does not exist, which can save the
// search for an old version.
func (x *Tx) store(table int, key, value []byte, isNew bool) error {
	storedKey, packed, err := x.resolveKey(table, key) // packed is nil unless the table is packed
	if err != nil {
		return err
	}

	spec := &x.tree.tables[table]
	if isSpacer(x.tree.tables, storedKey) { // the tree's own padding rows
		return fmt.Errorf("table %s: key %x is reserved for spacers", spec.Name, key)
	}

	// A packed table stores many small rows in one bbolt value. Some tables become packed on their first write.
	if packed == nil && spec.packsOnFirstWrite() {
		if packed, err = x.pack(table); err != nil {
			return err
		}
	}
	if packed != nil {
		return packed.put(storedKey, value, isNew)
	}

	return x.putUnpacked(table, storedKey, value)
}

// putUnpacked adds or replaces a row of a table that stores each row as a bbolt value of its own.
func (x *Tx) putUnpacked(table int, storedKey, value []byte) error {
	// A lazy table enters the file's list of tables only on its first write. Until then, versions that do not know the
	// table can open the file. Stage identifies the version that added it.
	if spec := &x.tree.tables[table]; spec.Lazy {
		if err := x.registerLazyTables(spec.Stage); err != nil {
			return err
		}
	}

	totals := x.groupDelta(table, storedKey) // the row count and digest that put must update
	return x.put(storedKey, value, totals)
}

// packsOnFirstWrite reports whether the table is packed by its first write, instead of by Tx.Pack. That is so for the
// tables that later versions have added.
func (s *TableSpec) packsOnFirstWrite() bool { return s.Packable && s.Stage > 0 }

// resolveKey returns the key that bbolt sees, which is valid until the next call, and the table's sorted runs, or nil
// if the table is not packed.
func (x *Tx) resolveKey(table int, key []byte) (storedKey []byte, tableRuns *packedTx, err error) {
	x.key, err = appendKey(x.key[:0], x.tree.tables, table, key)
	if err != nil {
		return nil, nil, err
	}

	tableRuns, err = x.packed(table)
	return x.key, tableRuns, err
}

// registerLazyTables adds to the file's list of tables those that were introduced up to stage (see TableSpec.Stage). It
// leaves out later ones, because an older release cannot open a file that lists a table unknown to it. It never
// shortens the list.
func (x *Tx) registerLazyTables(stage int) error {
	tables := x.tree.tables
	for tables[len(tables)-1].Stage > stage {
		tables = tables[:len(tables)-1]
	}

	// Read the stored list only once per transaction.
	listUnread := x.listedTables == 0
	if listUnread {
		value, found, err := x.view.getRaw(formatKey)
		if found && err == nil {
			stored, _ := parseFormat(value)
			x.listedTables = len(stored)
		} else {
			// The stored list is corrupt and may have been longer, so write all tables, whatever their stage.
			tables = x.tree.tables
		}
	}
	if x.listedTables >= len(tables) {
		return nil
	}

	x.listedTables = len(tables)
	return x.putRaw(formatKey, appendFormat(nil, tables))
}

// Delete removes a row and returns its value, without verifying the checksum. The value is valid during the
// transaction. For a table with DeferDeletes, call Discard instead: Delete fails once that table is packed.
func (x *Tx) Delete(table int, key []byte) (old []byte, found bool, err error) {
	storedKey, tableState, err := x.resolveKey(table, key) // storedKey is key with the table's prefix
	if err != nil {
		return nil, false, err
	}

	// A row is either plain, with a bbolt value of its own, or packed with others. A table can have both kinds. One
	// without extra state has only plain rows.
	if tableState == nil {
		return x.removePlain(table, storedKey)
	}

	// A deferred delete may only mark the row for later removal, so it cannot return the old value.
	if tableState.defersDeletes {
		return nil, false, fmt.Errorf("table %s defers deletes: expected Discard", x.tree.tables[table].Name)
	}

	if tableState.hasPlainRows {
		old, found, err = x.removePlain(table, storedKey)
		if err != nil || found {
			return old, found, err
		}
	}

	if len(key) > maxPackedKey {
		return nil, false, nil // no packed row can have this key
	}
	return tableState.delete(key)
}

// Discard removes a row, if it exists. It can be faster than Delete, because it need not find the old value.
func (x *Tx) Discard(table int, key []byte) error {
	storedKey, tableState, err := x.resolveKey(table, key) // storedKey is key with the table's prefix
	if err != nil {
		return err
	}

	// A row is either plain, with a bbolt value of its own, or packed with others. A table without extra state has
	// only plain rows.
	if tableState == nil {
		_, _, err := x.removePlain(table, storedKey)
		return err
	}

	// A table that defers deletes may just mark the row for later removal.
	if tableState.defersDeletes {
		return tableState.removeOrMarkDeleted(storedKey)
	}

	// Any other table can have both kinds of rows.
	if tableState.hasPlainRows {
		_, found, err := x.removePlain(table, storedKey)
		if err != nil || found {
			return err
		}
	}
	return tableState.discard(key)
}

// discard removes key from the sorted runs. It searches them only if a row count depends on whether the key exists.
func (p *packedTx) discard(key []byte) error {
	if len(key) > maxPackedKey {
		return nil // no run can have this key
	}
	if p.keepsCounts() {
		_, _, err := p.delete(key)
		return err
	}

	const unknownSize = 0
	p.addTombstone(key, unknownSize)
	return nil
}

// Get returns the value of a row, including this transaction's writes. The value is valid during the transaction and
// must not be modified. found is meaningful even with a *CorruptError: true means that the row exists and is corrupt,
// and false that corruption may be hiding it.
func (x *Tx) Get(table int, key []byte) (value []byte, found bool, err error) {
	storedKey, tableRuns, err := x.resolveKey(table, key)
	if err != nil {
		return nil, false, err
	}

	// A row is either plain, with a bbolt value of its own, or packed with others into a sorted run, as in an LSM tree.
	// That gives three table layouts. In the first, there are no runs, and every row is plain.
	if tableRuns == nil {
		return x.getPlain(storedKey)
	}

	// In the second, every row is plain too, but deleted rows are removed later. Until then, the runs mark their keys.
	if tableRuns.defersDeletes {
		if tableRuns.hasDeleteMark(key) {
			return nil, false, nil
		}
		return x.getPlain(storedKey)
	}

	// In the third, small rows are packed, and large ones are plain.
	return x.getPackedOrPlain(tableRuns, key, storedKey)
}

// getPackedOrPlain looks for a row in the table's sorted runs under key, and then as a plain bbolt row under storedKey,
// which is key with the table's prefix. A row that exists but is corrupt gives an error with found set to true.
func (x *Tx) getPackedOrPlain(tableRuns *packedTx, key, storedKey []byte) (value []byte, found bool, err error) {
	inRuns, err := tableRuns.find(key)
	if err != nil {
		return nil, false, err
	}
	if inRuns.entry.live() {
		if inRuns.corruption != nil {
			return nil, true, inRuns.corruption
		}
		return inRuns.entry.value(), true, nil
	}

	if tableRuns.hasPlainRows {
		value, found, err = x.getPlain(storedKey)
		if found || err != nil {
			return value, found, err
		}
	}

	// The row is in neither place. That is an error only if corruption in the runs may have destroyed it.
	return nil, false, inRuns.corruption
}

// Count returns the number of rows whose keys begin with prefix, including this transaction's writes. prefix must have
// the table's GroupLen bytes, because the file stores a count for each such prefix.
func (x *Tx) Count(table int, prefix []byte) (count uint64, err error) {
	groups, err := rowCountGroups(x.tree.tables, table, prefix)
	if err != nil {
		return 0, err
	}

	// Rows that are stored singly and rows that are packed together are counted as separate groups.
	for _, group := range groups {
		recordKey := append([]byte{prefixGroup}, group...)
		stored, err := x.readGroupTotals(recordKey)
		if err != nil {
			return 0, err
		}

		pending := x.groupDeltaAt(group)
		count += stored.count + pending.count
	}
	return count, nil
}
