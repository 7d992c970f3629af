package tree

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"math"
)

// These constants are part of the file format; doc.go draws it.
const (
	prefixCount    = 0xfc // only after prefixGroup: the number of packed rows in a group
	prefixManifest = 0xfd
	prefixBlock    = 0xfe

	runPrefixLen   = 10 // prefixBlock, table, run ID
	entryHeaderLen = 12
	maxPackedKey   = math.MaxUint8

	kindValue     = 1
	kindTombstone = 2 // hides the key in older runs
	kindCorrupt   = 3 // a row whose value was found corrupt; like a plain row, it stays until it is deleted or replaced
)

// entry is an encoded row or tombstone. A block is a sequence of entries in key order, and a trailer.
//
//	key checksum 4 | value checksum 4 | kind 1 | key length 1 | value length 2 | key | value
type entry []byte

// kind returns kindValue, kindTombstone or kindCorrupt.
func (e entry) kind() byte {
	const kindOffset = 8 // after the two checksums
	return e[kindOffset]
}

// keyEnd returns the offset at which the entry's key ends and its value begins.
func (e entry) keyEnd() int {
	const keyLenOffset = 9
	return entryHeaderLen + int(e[keyLenOffset])
}

// size returns the entry's length according to its header. e itself may continue with further entries.
func (e entry) size() int {
	const valueLenOffset = 10
	return e.keyEnd() + int(binary.LittleEndian.Uint16(e[valueLenOffset:]))
}

// key returns the entry's key. Its capacity is limited, so that an append cannot overwrite the value.
func (e entry) key() []byte { return e[entryHeaderLen:e.keyEnd():e.keyEnd()] }

// value returns the entry's value. e must hold exactly one entry.
func (e entry) value() []byte { return e[e.keyEnd():] }

// live reports whether e is a row, as opposed to nil or a tombstone.
func (e entry) live() bool { return e != nil && e.kind() != kindTombstone }

// keySum computes the entry's first checksum, which covers the bytes from after the two checksums to the key's end.
func (e entry) keySum() uint32 { return crc32.Checksum(e[2*checksumLen:e.keyEnd()], castagnoli) }

// valueSum computes the entry's second checksum, which covers everything after the two checksums.
func (e entry) valueSum() uint32 { return crc32.Checksum(e[2*checksumLen:], castagnoli) }

// valueIntact reports whether the entry matches its second checksum, which covers the value.
func (e entry) valueIntact() bool { return binary.LittleEndian.Uint32(e[checksumLen:]) == e.valueSum() }

// wellFormed reports whether e begins with a whole entry of a known kind.
func (e entry) wellFormed() bool {
	if len(e) < entryHeaderLen || e.size() > len(e) {
		return false // truncated
	}
	return e.kind() >= kindValue && e.kind() <= kindCorrupt
}

// firstEntry returns the entry at the start of block.
func firstEntry(block []byte) entry {
	size := entry(block).size()
	return block[:size:size]
}

// appendEntry appends the encoding of a row or tombstone to dst, including its two checksums.
func appendEntry(dst []byte, kind byte, key, value []byte) []byte {
	start := len(dst)
	dst = appendEntryWithoutChecksums(dst, kind, key, value)

	added := entry(dst[start:])
	binary.LittleEndian.PutUint32(added, added.keySum())
	binary.LittleEndian.PutUint32(added[checksumLen:], added.valueSum())
	return dst
}

// appendEntryWithoutChecksums appends the encoding of a row or tombstone to dst, with zeros in place of its checksums.
func appendEntryWithoutChecksums(dst []byte, kind byte, key, value []byte) []byte {
	dst = append(dst,
		0, 0, 0, 0, // key checksum
		0, 0, 0, 0, // value checksum
		kind,
		byte(len(key)),
		byte(len(value)), byte(len(value)>>8), // little-endian
	)
	dst = append(dst, key...)
	return append(dst, value...)
}

// appendTombstone appends a tombstone whose value is a second tombstone for the same key. Losing a tombstone would
// bring a deleted row back, and salvage finds the copy if the original is corrupt.
func appendTombstone(dst, key []byte) []byte {
	start := len(dst)
	halfLen := tombstoneLen(key) / 2

	// Write the copy first, in its final place, so that it needs no buffer of its own.
	dst = append(dst, make([]byte, halfLen)...)
	dst = appendEntry(dst, kindTombstone, key, nil)
	tombstoneCopy := dst[start+halfLen:]

	return appendEntry(dst[:start], kindTombstone, key, tombstoneCopy)
}

// tombstoneLen returns the encoded size of a tombstone for key. Its value is a second tombstone, which doubles the
// size.
func tombstoneLen(key []byte) int { return 2 * (entryHeaderLen + len(key)) }

// blockStats holds totals over a set of blocks.
type blockStats struct {
	blocks, bytes, rows, tombstones int64
}

// add adds a block's entries to the totals if sign is 1, and subtracts them if it is -1.
func (s *blockStats) add(block []byte, sign int64) {
	s.blocks += sign
	s.bytes += sign * int64(len(block))

	for len(block) > 0 {
		current := entry(block)
		if current.live() {
			s.rows += sign
		} else {
			s.tombstones += sign
		}
		block = block[current.size():]
	}
}

func (s *blockStats) addBlock(block []byte)      { s.add(block, 1) }
func (s *blockStats) subtractBlock(block []byte) { s.add(block, -1) }

// validateBlock counts the corrupt rows among a block's entries. ok reports whether the entries are well-formed, are
// sorted, and end with lastKey.
func validateBlock(entries, lastKey []byte) (corrupt uint64, ok bool) {
	var previousKey []byte
	for len(entries) > 0 {
		current := entry(entries)
		if !current.wellFormed() {
			return 0, false
		}
		outOfOrder := previousKey != nil && bytes.Compare(previousKey, current.key()) >= 0
		if outOfOrder {
			return 0, false
		}

		if current.kind() == kindCorrupt {
			corrupt++
		}
		previousKey = current.key()
		entries = entries[current.size():]
	}

	return corrupt, previousKey != nil && bytes.Equal(previousKey, lastKey)
}
