package tree

import "fmt"

// The row operations of a write transaction. Each chooses between a table's plain rows and its sorted runs.

// Put stores a row, replacing any row with the same key. key and value are copied.
func (x *Tx) Put(table int, key, value []byte) error { return x.store(table, key, value, false) }

// Insert is Put for a key that the table must not have. It saves a packed table the search through its runs.
func (x *Tx) Insert(table int, key, value []byte) error { return x.store(table, key, value, true) }

// store adds or replaces a row, for Put and Insert. isNew promises that the key does not exist, which can save the
// search for an old version.
func (x *Tx) store(table int, key, value []byte, isNew bool) error {
	storedKey, tableRuns, err := x.resolveKey(table, key)
	if err != nil {
		return err
	}
	spec := &x.tree.tables[table]
	if isSpacer(x.tree.tables, storedKey) { // the tree's own padding rows
		return fmt.Errorf("table %s: key %x is reserved for spacers", spec.Name, key)
	}

	// A packed table keeps its small rows in sorted runs, as an LSM tree does. tableRuns is nil until it is packed.
	if tableRuns == nil && spec.packsOnFirstWrite() {
		if tableRuns, err = x.pack(table); err != nil {
			return err
		}
	}
	if tableRuns != nil {
		return tableRuns.put(storedKey, value, isNew)
	}

	// A lazy table enters the file's list of tables only on its first write. Until then, versions that do not know the
	// table can open the file.
	if spec.Lazy {
		if err := x.registerLazyTables(spec.Stage); err != nil {
			return err
		}
	}

	// The file keeps a row count and a digest per group of keys, which put updates.
	pendingTotals := x.groupDelta(table, storedKey)
	return x.put(storedKey, value, pendingTotals)
}

// packsOnFirstWrite reports whether the table is packed by its first write, instead of by Tx.Pack. That is so for the
// tables that later versions have added.
func (s *TableSpec) packsOnFirstWrite() bool { return s.Packable && s.Stage > 0 }

// resolveKey returns the key that bbolt sees, which is valid until the next call, and the table's sorted runs, or nil if
// the table is not packed.
func (x *Tx) resolveKey(table int, key []byte) (storedKey []byte, tableRuns *packedTx, err error) {
	if x.key, err = appendKey(x.key[:0], x.tree.tables, table, key); err != nil {
		return nil, nil, err
	}
	tableRuns, err = x.packed(table)
	return x.key, tableRuns, err
}

// registerLazyTables adds the tables up to a stage to the format row. It never shortens the list.
func (x *Tx) registerLazyTables(stage int) error {
	tables := x.tree.tables
	for tables[len(tables)-1].Stage > stage {
		tables = tables[:len(tables)-1]
	}
	if x.listedTables == 0 {
		if value, found, err := x.view.getRaw(formatKey); found && err == nil {
			stored, _ := parseFormat(value)
			x.listedTables = len(stored)
		} else {
			tables = x.tree.tables // the row is corrupt, and may have listed them all
		}
	}
	if x.listedTables >= len(tables) {
		return nil
	}
	x.listedTables = len(tables)
	return x.putRaw(formatKey, appendFormat(nil, tables))
}

// Delete removes a row and returns its value, which is unverified and valid inside the transaction.
func (x *Tx) Delete(table int, key []byte) (old []byte, found bool, err error) {
	return x.delete(table, key, false)
}

// Discard is Delete without a result. It saves a packed table without groups the search through its runs.
func (x *Tx) Discard(table int, key []byte) error {
	_, _, err := x.delete(table, key, true)
	return err
}

// delete removes a row and returns its value. Discard sets isDiscard, because it needs neither old nor found, which may
// then be left unset.
//
// A row is stored in one of two places, never both. A plain row is a bbolt value under storedKey, which is key with the
// table's prefix. Other rows are under key in the table's sorted runs, which pack many rows into one value.
func (x *Tx) delete(table int, key []byte, isDiscard bool) (old []byte, found bool, err error) {
	storedKey, tableRuns, err := x.resolveKey(table, key)
	if err != nil {
		return nil, false, err
	}
	if tableRuns == nil {
		return x.removePlain(table, storedKey)
	}

	// A deferred delete may only mark the row for later removal, so it cannot return the old value.
	if tableRuns.defersDeletes {
		if !isDiscard {
			return nil, false, fmt.Errorf("table %s defers deletes: expected Discard", x.tree.tables[table].Name)
		}
		return nil, false, tableRuns.removeOrMarkDeleted(storedKey)
	}

	if tableRuns.hasPlainRows {
		old, found, err = x.removePlain(table, storedKey)
		if err != nil || found {
			return old, found, err
		}
	}

	return tableRuns.deleteFromRuns(key, isDiscard)
}

// deleteFromRuns is Tx.delete for a row that is not plain. It searches the runs only if it has to.
func (p *packedTx) deleteFromRuns(key []byte, isDiscard bool) (old []byte, found bool, err error) {
	if len(key) > maxPackedKey {
		return nil, false, nil // no run can have this key
	}

	// If neither the caller nor a row count depends on whether the row exists, skip the search through the runs.
	if isDiscard && !p.keepsCounts() {
		const unknownSize = 0
		p.addTombstone(key, unknownSize)
		return nil, false, nil
	}
	return p.delete(key)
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

// Count is like View.Count, but includes this transaction's writes.
func (x *Tx) Count(table int, prefix []byte) (count uint64, err error) {
	groups, err := countedGroups(x.tree.tables, table, prefix)
	for _, name := range groups {
		g, err := x.readGroup(append([]byte{prefixGroup}, name...))
		if err != nil {
			return 0, err
		}
		count += g.count + x.groupDeltaAt(name).count
	}
	return count, err
}
