package tree

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
)

// tally counts rows as they are read in the order of their keys, to compare the groups with their records.
type tally struct {
	tables []TableSpec
	rows   [256]int64 // by first byte of the stored key
	groups map[string]*tallied
	last   *tallied
	prefix []byte
	losses [256]struct{ rows, blocks uint64 } // kindCorrupt entries and manifest.losses, indexed like rows
}

// tallied holds the totals of one row group, both as counted from its rows and as stored in its record.
type tallied struct {
	found, recorded groupTotals
	markedDeleted   groupTotals // rows that a copy omits, because they are marked as deleted
	manifestBlocks  uint64      // blocks of a run, according to the manifest
}

// addIfWellFormed counts a stored row, so that the rows found can later be compared with the totals that the file
// records. sum is the row's checksum, which the caller has verified. It returns false if the key or the value is
// malformed.
func (t *tally) addIfWellFormed(key, value []byte, sum uint32) bool {
	// Spacers are only padding, and belong to no total.
	if isSpacer(t.tables, key) {
		return true
	}

	// The key's first byte tells the tree's internal rows from those of a table.
	prefix := key[0]
	t.rows[prefix]++
	switch prefix {
	case prefixFormat:
		return bytes.Equal(key, formatKey)
	case prefixGroup:
		return t.addGroupRecord(key, value)
	case prefixManifest:
		return t.addManifest(key, value)
	case prefixBlock:
		return t.addBlock(key, value, sum)
	}
	return t.addPlainRow(key, value, sum)
}

// addGroupRecord notes the totals that a group should have, and reports whether their record is well-formed.
func (t *tally) addGroupRecord(key, value []byte) bool {
	record, ok := parseTotals(value)
	if !ok {
		return false
	}

	groupPrefix := key[1:] // without the prefixGroup byte
	if !t.isGroupPrefix(groupPrefix) {
		return false
	}

	t.group(groupPrefix).recorded = record
	return true
}

// addPlainRow counts a table's row, and reports whether its key is well-formed.
func (t *tally) addPlainRow(key, value []byte, sum uint32) bool {
	prefix := key[0]
	if !t.isTableByte(prefix) {
		return false
	}

	// A table's row counts toward its group: the rows whose keys share their first GroupLen bytes.
	groupLen := t.tables[prefix-prefixTable].GroupLen
	prefixLen := 1 + groupLen // with the table's byte
	if len(key) < prefixLen {
		return false
	}

	group := t.group(key[:prefixLen])
	group.found.add(rowHash(sum, len(value)))
	return true
}

// isTableByte reports whether tableByte, taken from a stored key, identifies a known table. Table n has prefixTable+n.
func (t *tally) isTableByte(tableByte byte) bool {
	return tableByte >= prefixTable && int(tableByte-prefixTable) < len(t.tables)
}

// isGroupPrefix reports whether prefix names a set of rows for which the file can record totals. There are three forms:
//
//	plain rows:               table byte, GroupLen bytes of key
//	packed rows: prefixCount, table byte, GroupLen bytes of key
//	sorted run:  prefixBlock, table byte, run ID
func (t *tally) isGroupPrefix(prefix []byte) bool {
	if len(prefix) == runPrefixLen && prefix[0] == prefixBlock {
		return t.isTableByte(prefix[1])
	}

	prefix = bytes.TrimPrefix(prefix, []byte{prefixCount})
	if len(prefix) == 0 || !t.isTableByte(prefix[0]) {
		return false
	}

	table := prefix[0] - prefixTable
	return len(prefix) == 1+t.tables[table].GroupLen
}

// group returns the totals for a stored key prefix, creating them if necessary. It caches the last result.
func (t *tally) group(prefix []byte) *tallied {
	if t.last != nil && bytes.Equal(prefix, t.prefix) {
		return t.last
	}

	totals := t.groups[string(prefix)]
	if totals == nil {
		if t.groups == nil {
			t.groups = make(map[string]*tallied)
		}
		totals = &tallied{}
		t.groups[string(prefix)] = totals
	}

	t.last = totals
	t.prefix = append(t.prefix[:0], prefix...)
	return totals
}

// mismatches returns a message for each group of rows in which the totals found differ from those that the file
// records. Set includePackedRows if the rows inside blocks were counted too.
func (t *tally) mismatches(includePackedRows bool) []string {
	var messages []string
	for _, prefix := range slices.Sorted(maps.Keys(t.groups)) {
		// The prefix of a count of packed rows begins with prefixCount and the table's byte.
		kind := prefix[0]
		if kind == prefixCount {
			if !includePackedRows {
				continue
			}
			if loss := t.losses[prefix[1]]; loss.rows+loss.blocks > 0 {
				continue // reported as ErrRowsLost
			}
		}

		totals := t.groups[prefix]
		wrongBlockCount := kind == prefixBlock && totals.manifestBlocks != totals.found.count
		switch {
		case totals.found.count != totals.recorded.count:
			message := fmt.Sprintf("%s: found %d rows, but %d are recorded",
				t.describeGroup(prefix), totals.found.count, totals.recorded.count)
			messages = append(messages, message)
		case totals.found != totals.recorded || wrongBlockCount:
			message := fmt.Sprintf("%s: its %d rows differ from those that were written",
				t.describeGroup(prefix), totals.found.count)
			messages = append(messages, message)
		}
	}
	return messages
}

// isAltered reports whether a table has lost rows, or any of its groups or runs differs from its record.
func (t *tally) isAltered(tableByte byte) bool {
	for prefix, totals := range t.groups {
		owner := prefix[0]
		if !t.isTableByte(owner) {
			owner = prefix[1] // after prefixCount or prefixBlock
		}
		if owner == tableByte && totals.found != totals.recorded {
			return true
		}
	}

	loss := t.losses[tableByte]
	return loss.rows+loss.blocks > 0
}

// describeGroup returns a label for error messages, such as "table jobs, group 002a". prefix has one of these forms:
//
//	             table byte, group ID
//	prefixCount, table byte, group ID
//	prefixBlock, table byte, run ID
func (t *tally) describeGroup(prefix string) string {
	kind := "group"
	if prefix[0] == prefixBlock {
		kind = "sorted run"
	}

	tableAndID := prefix
	if !t.isTableByte(prefix[0]) {
		tableAndID = prefix[1:]
	}

	table := tableAndID[0] - prefixTable
	id := tableAndID[1:]
	return fmt.Sprintf("table %s, %s %x", t.tables[table].Name, kind, id)
}
