package tree

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/fnv"
)

// These constants describe bbolt's pages; see doc.go for the layout. This package parses the pages itself, because
// bbolt does not validate the offsets in them.
const (
	headerLen  = 16 // id u64, flags u16, count u16, overflow u32
	elementLen = 16 // leaf: flags u32, pos u32, keyLen u32, valueLen u32; branch: pos u32, keyLen u32, child u64
	metaLen    = 64

	headerFlagsOffset    = 8
	headerOverflowOffset = 12
	leafFlagsLen         = 4
	metaPageCount        = 2 // pages 0 and 1

	flagBranch   = 0x01
	flagLeaf     = 0x02
	flagMeta     = 0x04
	flagFreelist = 0x10

	metaMagic   = 0xed0cdaed
	metaVersion = 2
	noFreelist  = ^uint64(0)
)

var byteOrder = binary.NativeEndian // bbolt maps its structs onto the file

// meta is the content of one of the file's two meta pages.
type meta struct {
	pageSize int
	root     uint64 // page of the tree's root
	freelist uint64 // page
	pages    uint64 // first page number that is not used yet
	txid     uint64
}

// parseMeta decodes the first 80 bytes of a bbolt meta page, and reports whether they are valid. After the page header
// come these fields, with their sizes in bytes:
//
//	| magic 4 | version 4 | page size 4 | flags 4 | root 8 | sequence 8 | freelist 8 | pages 8 | txid 8 | checksum 8 |
func parseMeta(buf []byte) (meta, bool) {
	if len(buf) < headerLen+metaLen {
		return meta{}, false
	}

	buf = buf[headerLen:]
	magic := byteOrder.Uint32(buf)
	version := byteOrder.Uint32(buf[4:])
	parsed := meta{
		pageSize: int(byteOrder.Uint32(buf[8:])),
		root:     byteOrder.Uint64(buf[16:]),
		freelist: byteOrder.Uint64(buf[32:]),
		pages:    byteOrder.Uint64(buf[40:]),
		txid:     byteOrder.Uint64(buf[48:]),
	}
	if magic != metaMagic || version != metaVersion {
		return parsed, false
	}

	const checksumOffset = 56
	sum := fnv.New64a()
	sum.Write(buf[:checksumOffset])
	if byteOrder.Uint64(buf[checksumOffset:]) != sum.Sum64() {
		return parsed, false
	}

	const minPageSize = 1 << 10
	const maxPageSize = 16 << 20
	sizeInRange := parsed.pageSize >= minPageSize && parsed.pageSize <= maxPageSize
	isPowerOfTwo := parsed.pageSize&(parsed.pageSize-1) == 0
	return parsed, sizeInRange && isPowerOfTwo
}

// page is a branch or leaf. Its accessors assume that it has passed verify.
type page struct {
	id    uint64
	buf   []byte // with the overflow pages that the header names
	count int
	leaf  bool

	keyWasCorrupt bool // buf is a copy in which the corrupt key of a block was corrected
}

// element returns the fixed-size descriptor of the page's row or child i. These form an array after the page header.
func (p *page) element(i int) []byte { return p.buf[headerLen+elementLen*i:][:elementLen] }

// key returns the key of element i. An element locates its key with two 4-byte fields: the distance from the element to
// the key, and the key's length. In a leaf, flags precede them.
func (p *page) key(i int) []byte {
	element := p.element(i)
	if p.leaf {
		element = element[leafFlagsLen:]
	}

	distance := byteOrder.Uint32(element)
	keyLen := byteOrder.Uint32(element[4:])
	keyStart := headerLen + elementLen*i + int(distance)
	return p.buf[keyStart:][:keyLen]
}

// value returns the stored value of row i of a leaf. It directly follows the row's key.
func (p *page) value(i int) []byte {
	element := p.element(i)
	keyDistance := int(byteOrder.Uint32(element[4:])) // from the start of the element
	keyLen := int(byteOrder.Uint32(element[8:]))
	valueLen := byteOrder.Uint32(element[12:])

	start := headerLen + elementLen*i + keyDistance + keyLen
	return p.buf[start:][:valueLen]
}

// child returns the page that element i of a branch points to.
func (p *page) child(i int) uint64 {
	const childOffset = 8 // after the key's distance and length
	return byteOrder.Uint64(p.element(i)[childOffset:])
}

// childEnd returns the key before which child i of a branch ends, given the key before which the branch does.
func (p *page) childEnd(i int, end []byte) []byte {
	if i+1 < p.count {
		return p.key(i + 1)
	}
	return end
}

// search returns the index of the first element at or after start whose key is not below key, or p.count if there is
// none. It uses binary search.
func (p *page) search(start int, key []byte) int {
	low := start
	high := p.count
	for low < high {
		middle := int(uint(low+high) / 2)
		if bytes.Compare(p.key(middle), key) < 0 {
			low = middle + 1
		} else {
			high = middle
		}
	}
	return low
}

// searchBranch returns the index of the child in which key belongs. A branch stores the first key of each child.
func (p *page) searchBranch(key []byte) int {
	i := p.search(0, key)
	if i == 0 {
		return 0 // the first child also takes any lower key
	}

	beginsWithKey := i < p.count && bytes.Equal(p.key(i), key)
	if beginsWithKey {
		return i
	}
	return i - 1 // the last child that begins before key
}

// endsBefore reports whether all keys of the page sort before key.
func (p *page) endsBefore(key []byte) bool {
	return p.count == 0 || bytes.Compare(p.key(p.count-1), key) < 0
}

// verify checks everything about a page that does not depend on other pages. bbolt writes keys and values after the
// elements, in key order and without gaps, and uses no more overflow pages than it needs. Nearly every byte outside the
// keys and values thus has only one valid value. firstKey is the key that the parent records for the page, or nil.
//
// If it can restore the corrupt key of a block, verify replaces p.buf with a corrected copy.
func (p *page) verify(pageSize int, isRoot bool, firstKey []byte) error {
	if err := p.verifyHeader(isRoot); err != nil {
		return err
	}

	contentEnd, err := p.verifyElements(firstKey)
	if err != nil {
		return err
	}

	// The content, rounded up to whole pages, must equal the length that the header claims.
	pagesNeeded := (contentEnd + pageSize - 1) / pageSize
	if len(p.buf) != pagesNeeded*pageSize {
		return fmt.Errorf("page %d takes %d bytes but claims %d", p.id, contentEnd, len(p.buf))
	}
	return nil
}

// verifyElements checks that the page's elements are contiguous and in key order, and returns the offset at which their
// content ends. firstKey is the page's first key according to its parent, or nil.
//
// It also makes one repair, in memory only. A block (a row that packs many small ones) repeats its key in its value, so
// a corrupt key of a block is restored before the order is checked.
func (p *page) verifyElements(firstKey []byte) (int, error) {
	contentEnd := headerLen + elementLen*p.count
	if contentEnd > len(p.buf) {
		return 0, fmt.Errorf("page %d: %d elements do not fit in the page", p.id, p.count)
	}

	prevKey := firstKey // for element 0, only mayPrecedeBlock looks at it
	for i := range p.count {
		key, elementEnd, ok := p.verifyElement(i, contentEnd)
		if !ok {
			return 0, fmt.Errorf("page %d: element %d is at the wrong offset", p.id, i)
		}

		// This element's key may be corrupt, so use the previous one to tell whether blocks can occur here.
		if p.leaf && mayPrecedeBlock(prevKey) {
			p.restoreBlockKey(i) // does nothing unless the row is a block with a corrupt key
			key = p.key(i)
		}
		if i > 0 && bytes.Compare(prevKey, key) >= 0 {
			return 0, fmt.Errorf("page %d: key %d is out of order", p.id, i)
		}

		prevKey = key
		contentEnd = elementEnd
	}

	return contentEnd, nil
}

// mayPrecedeBlock reports whether the row after storedKey can be a block. The file holds the tables' plain rows, then
// the manifests, and then the blocks. A table with blocks has a manifest, so no block directly follows a plain row.
func mayPrecedeBlock(storedKey []byte) bool {
	return len(storedKey) > 0 && storedKey[0] >= prefixManifest
}

// verifyHeader checks the page's ID and kind, and that only a root leaf is empty.
func (p *page) verifyHeader(isRoot bool) error {
	if headerID := byteOrder.Uint64(p.buf); headerID != p.id {
		return fmt.Errorf("page %d has the ID %d in its header", p.id, headerID)
	}

	flags := byteOrder.Uint16(p.buf[headerFlagsOffset:])
	if flags != flagLeaf && flags != flagBranch {
		return fmt.Errorf("page %d is of kind %#x, not a branch or leaf", p.id, flags)
	}

	mayBeEmpty := isRoot && p.leaf
	if p.count == 0 && !mayBeEmpty {
		return fmt.Errorf("page %d is empty", p.id)
	}
	return nil
}

// verifyElement reports whether element i is well-formed and its key begins at the offset start. It returns the key,
// and the offset after the key and value. An element's fields, with their sizes in bytes, are:
//
//	leaf:   | flags 4 | distance to the key 4 | key length 4 | value length 4 |
//	branch:           | distance to the key 4 | key length 4 | child page 8   |
func (p *page) verifyElement(i, start int) (key []byte, end int, ok bool) {
	element := p.element(i)
	var distance, keyLen, valueLen int
	if p.leaf {
		if flags := byteOrder.Uint32(element); flags != 0 { // only nested buckets have flags, and the tree uses none
			return nil, 0, false
		}
		distance = int(byteOrder.Uint32(element[4:]))
		keyLen = int(byteOrder.Uint32(element[8:]))
		valueLen = int(byteOrder.Uint32(element[12:]))
	} else {
		distance = int(byteOrder.Uint32(element))
		keyLen = int(byteOrder.Uint32(element[4:]))
	}

	keyStart := headerLen + elementLen*i + distance
	if keyStart != start {
		return nil, 0, false
	}

	room := len(p.buf) - start // a corrupt length can be negative in a 32-bit int, and a sum can overflow
	keyFits := keyLen > 0 && keyLen <= room
	valueFits := valueLen >= 0 && valueLen <= room-keyLen
	if !keyFits || !valueFits {
		return nil, 0, false
	}

	key = p.buf[start:][:keyLen]
	end = start + keyLen + valueLen
	return key, end, true
}
