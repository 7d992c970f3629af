package tree

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"qserver/internal/bulk"
)

// These constants are part of the file format; doc.go draws it.
const (
	formatVersion = 1

	prefixFormat = 0x00 // the format row
	prefixTable  = 0x01 // table 0; table n is prefixTable+n
	prefixGroup  = 0xff // group records

	maxTables   = 200
	checksumLen = 4
	groupLen    = 16 // count and digest
)

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	formatKey  = []byte("\x00format")
)

// rowChecksum returns the CRC-32C of a stored key and its value.
func rowChecksum(key, value []byte) uint32 {
	keySum := crc32.Update(0, castagnoli, key)
	return bulk.UpdateCRC(keySum, castagnoli, value)
}

// encodeValue writes the checksum and then value to dst, which has checksumLen+len(value) bytes. It returns the
// checksum.
func encodeValue(dst, key, value []byte) uint32 {
	sum := rowChecksum(key, value)
	binary.LittleEndian.PutUint32(dst, sum)
	bulk.Copy(dst[checksumLen:], value)
	return sum
}

// verifyValue splits a stored value into the value and its checksum. ok reports whether the checksum matches.
func verifyValue(key, stored []byte) (value []byte, sum uint32, ok bool) {
	if len(stored) < checksumLen {
		return nil, 0, false
	}

	sum = binary.LittleEndian.Uint32(stored)
	value = stored[checksumLen:]
	return value, sum, rowChecksum(key, value) == sum
}

// splitChecksum splits a stored value into the value and its checksum. It does not verify the checksum, because that
// would read the whole value.
func splitChecksum(stored []byte) (value []byte, sum uint32) {
	if len(stored) < checksumLen {
		return nil, 0
	}
	return stored[checksumLen:], binary.LittleEndian.Uint32(stored)
}

// rowHash returns a row's contribution to the digest of its group. It mixes the row's checksum and value length with
// the SplitMix64 finalizer, so that different sets of rows are very unlikely to have the same sum.
func rowHash(sum uint32, valueLen int) uint64 {
	hash := uint64(sum) | uint64(valueLen)<<32
	hash = (hash ^ hash>>30) * 0xbf58476d1ce4e5b9
	hash = (hash ^ hash>>27) * 0x94d049bb133111eb
	return hash ^ hash>>31
}

// groupTotals holds the totals of a row group (the rows that share a key prefix), or a change to them. In a change,
// negative amounts wrap around.
type groupTotals struct {
	count  uint64
	digest uint64 // sum of rowHash over the rows, modulo 2^64
}

// add counts a row in the totals, given its rowHash.
func (g *groupTotals) add(hash uint64) {
	g.count++
	g.digest += hash
}

// remove takes a row out of the totals, given its rowHash.
func (g *groupTotals) remove(hash uint64) {
	g.count--
	g.digest -= hash
}

// append appends the stored form of the totals to dst. parseTotals decodes it.
func (g *groupTotals) append(dst []byte) []byte {
	dst = binary.LittleEndian.AppendUint64(dst, g.count)
	return binary.LittleEndian.AppendUint64(dst, g.digest)
}

// parseTotals decodes a group record and reports whether it is valid. An empty group has no record.
func parseTotals(value []byte) (groupTotals, bool) {
	if len(value) != groupLen {
		return groupTotals{}, false
	}

	totals := groupTotals{
		count:  binary.LittleEndian.Uint64(value),
		digest: binary.LittleEndian.Uint64(value[8:]),
	}
	return totals, totals.count != 0
}

var errFormatRow = errors.New("the format row is corrupt")

// appendFormat appends the value of the format row, which lists the file's tables. See parseFormat for the layout.
func appendFormat(dst []byte, tables []TableSpec) []byte {
	dst = binary.LittleEndian.AppendUint16(dst, formatVersion)
	dst = append(dst, byte(len(tables)))
	for _, table := range tables {
		dst = append(dst, byte(table.GroupLen), byte(len(table.Name)))
		dst = append(dst, table.Name...)
	}
	return dst
}

// parseFormat returns the tables that the file's format row lists. Its value has these fields, with sizes in bytes:
//
//	version 2 | number of tables 1 | per table: GroupLen 1, length of name 1, name
//
// The error wraps ErrNewerFormat for a later version, and is errFormatRow for a malformed value.
func parseFormat(value []byte) ([]TableSpec, error) {
	const (
		versionLen      = 2
		formatHeaderLen = versionLen + 1
		tableHeaderLen  = 2
	)

	if len(value) < formatHeaderLen {
		return nil, errFormatRow
	}
	if version := binary.LittleEndian.Uint16(value); version > formatVersion {
		return nil, fmt.Errorf("%w (tree format %d; this version reads up to %d)",
			ErrNewerFormat, version, formatVersion)
	}

	tableCount := value[versionLen]
	tables := make([]TableSpec, 0, tableCount)
	rest := value[formatHeaderLen:]
	for range tableCount {
		if len(rest) < tableHeaderLen {
			return nil, errFormatRow
		}
		groupLen := int(rest[0])
		nameLen := int(rest[1])
		rest = rest[tableHeaderLen:]

		if len(rest) < nameLen {
			return nil, errFormatRow
		}
		tables = append(tables, TableSpec{Name: string(rest[:nameLen]), GroupLen: groupLen})
		rest = rest[nameLen:]
	}

	if len(rest) > 0 {
		return nil, errFormatRow
	}
	return tables, nil
}

// eagerTables returns the tables that are not Lazy. The format row lists them even if they were never used.
func eagerTables(tables []TableSpec) []TableSpec {
	// The Lazy tables come last.
	for len(tables) > 0 && tables[len(tables)-1].Lazy {
		tables = tables[:len(tables)-1]
	}
	return tables
}

// checkTables returns an error unless the tables stored in a file are a prefix of the given ones.
func checkTables(stored, given []TableSpec) error {
	if len(stored) > len(given) {
		return fmt.Errorf("%w: it has %d tables; this version supports %d", ErrNewerFormat, len(stored), len(given))
	}

	for i, table := range stored {
		if table.Name != given[i].Name || table.GroupLen != given[i].GroupLen {
			return fmt.Errorf("table %d is %q with groups of %d bytes, expected %q with %d",
				i, table.Name, table.GroupLen, given[i].Name, given[i].GroupLen)
		}
	}
	return nil
}

// maxKeyLen is bbolt's limit less the table number.
const maxKeyLen = 32768 - 1

// tablePrefix returns the byte that precedes the keys of a table's plain rows in the file.
func tablePrefix(table int) byte { return byte(prefixTable + table) }

// appendKey appends the stored form of a key: the table's byte and the key.
func appendKey(dst []byte, tables []TableSpec, table int, key []byte) ([]byte, error) {
	if table < 0 || table >= len(tables) {
		return dst, fmt.Errorf("table %d of %d", table, len(tables))
	}

	spec := &tables[table]
	if len(key) < spec.GroupLen || len(key) > maxKeyLen {
		return dst, fmt.Errorf("table %s: a key has %d bytes, but must have %d to %d",
			spec.Name, len(key), spec.GroupLen, maxKeyLen)
	}

	dst = append(dst, tablePrefix(table))
	return append(dst, key...), nil
}

// scanRange returns the stored keys between which the rows of a scan lie: first inclusive, end exclusive.
func scanRange(table int, from, to []byte) (first, end []byte) {
	first = append([]byte{tablePrefix(table)}, from...)
	if to == nil { // no upper bound, so stop where the next table begins
		return first, []byte{tablePrefix(table + 1)}
	}
	return first, append([]byte{tablePrefix(table)}, to...)
}

// ignoreStop converts a callback's error into the result of its scan: ErrStop becomes nil.
func ignoreStop(err error) error {
	if errors.Is(err, ErrStop) {
		return nil
	}
	return err
}
