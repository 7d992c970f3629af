package tree

import (
	"encoding/binary"
	"hash/crc32"
)

// These constants are part of the file format; doc.go draws it.
const (
	offsetLen    = 2
	tombstoneBit = 1 << 15
	footerLen    = 2 + runPrefixLen + 4 + 4
)

// trailer follows the entries of a block: the end offset of each entry, then a footer. It also has what is needed to
// restore the block's key and checksum, so that salvage never has to search message bodies for entries.
type trailer []byte

// entryCount returns the number of entries in the block. The trailer has one offset for each, and then the footer.
func (t trailer) entryCount() int { return (len(t) - footerLen) / offsetLen }

// prefix returns the trailer's copy of the start of the block's key, which identifies the table and the run.
func (t trailer) prefix() []byte {
	const checksumsLen = 8 // the two 4-byte checksums that end the trailer
	end := len(t) - checksumsLen
	return t[end-runPrefixLen : end]
}

// keyAndEntriesChecksum returns the first of the two 4-byte checksums that end the trailer.
func (t trailer) keyAndEntriesChecksum() uint32 { return binary.LittleEndian.Uint32(t[len(t)-8:]) }

// entryRange returns the byte range [start, end) of entry i in the block, and whether the entry is a tombstone. The
// trailer stores the offset at which each entry ends, with the top bit set for a tombstone.
func (t trailer) entryRange(i int) (start, end int, tombstone bool) {
	if i > 0 {
		previousOffset := binary.LittleEndian.Uint16(t[offsetLen*(i-1):])
		start = int(previousOffset &^ tombstoneBit)
	}

	offset := binary.LittleEndian.Uint16(t[offsetLen*i:])
	end = int(offset &^ tombstoneBit)
	tombstone = offset&tombstoneBit != 0
	return start, end, tombstone
}

// matches reports whether both the trailer and the block's stored key are intact.
func (t trailer) matches(key []byte) bool {
	if t == nil {
		return false
	}

	// The trailer ends with a checksum of the key and the rest of the trailer.
	sumStart := len(t) - crc32.Size
	storedSum := binary.LittleEndian.Uint32(t[sumStart:])
	return rowChecksum(key, t[:sumStart]) == storedSum
}

// appendBlock appends the value of a block with the given stored key: the entries, and a trailer with these fields and
// sizes in bytes. Both checksums also cover the key.
//
//	| end offset of each entry 2 | entry count 2 | key prefix 10 | entries' checksum 4 | trailer's checksum 4 |
func appendBlock(dst, key, entries []byte) []byte {
	dst = append(dst, entries...)

	trailerStart := len(dst)
	for end := 0; end < len(entries); {
		current := entry(entries[end:])
		end += current.size()

		offset := uint16(end)
		if !current.live() {
			offset |= tombstoneBit
		}
		dst = binary.LittleEndian.AppendUint16(dst, offset)
	}

	entryCount := (len(dst) - trailerStart) / offsetLen
	dst = binary.LittleEndian.AppendUint16(dst, uint16(entryCount))
	dst = append(dst, key[:runPrefixLen]...)
	dst = binary.LittleEndian.AppendUint32(dst, rowChecksum(key, entries))

	trailerSum := rowChecksum(key, dst[trailerStart:])
	return binary.LittleEndian.AppendUint32(dst, trailerSum)
}

// blockLen returns the size of a block with these encoded entries, including an offset for each and the footer.
func blockLen(entries []byte) int {
	size := len(entries) + footerLen

	rest := entry(entries)
	for len(rest) > 0 {
		size += offsetLen
		rest = rest[rest.size():] // skip one entry
	}
	return size
}

// splitBlock splits a block's value into its entries and its trailer, or returns nil if their lengths are inconsistent.
// It verifies no checksum. The layout is:
//
//	| entries | end offset of each entry | footer, which begins with the entry count |
func splitBlock(value []byte) (entries []byte, blockTrailer trailer) {
	footerStart := len(value) - footerLen
	if footerStart < 0 {
		return nil, nil
	}

	entryCount := int(binary.LittleEndian.Uint16(value[footerStart:]))
	entriesLen := footerStart - entryCount*offsetLen
	if entryCount == 0 || entriesLen <= 0 {
		return nil, nil
	}

	// The last entry must end where the trailer begins.
	blockTrailer = value[entriesLen:]
	_, lastEntryEnd, _ := blockTrailer.entryRange(entryCount - 1)
	if lastEntryEnd != entriesLen {
		return nil, nil
	}

	return value[:entriesLen:entriesLen], blockTrailer
}

// originalChecksum returns the checksum with which a row was written. The stored one, sum, may have been corrupted
// since. It can be recomputed only for a block with an intact trailer. For any other row, the result is sum.
func originalChecksum(key, value []byte, sum uint32) uint32 {
	if key[0] != prefixBlock {
		return sum
	}

	_, blockTrailer := splitBlock(value)
	if !blockTrailer.matches(key) {
		return sum
	}

	// The row's checksum covers key, entries and trailer, so extend that of the first two.
	return crc32.Update(blockTrailer.keyAndEntriesChecksum(), castagnoli, blockTrailer)
}
