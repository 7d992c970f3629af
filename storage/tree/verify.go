package tree

import (
	"errors"
	"fmt"
	"os"
)

// image is a mapped file together with its meta page, for inspecting its structure without bbolt. The pages that it
// reads must not change meanwhile.
type image struct {
	source
	meta      meta
	metaValid [2]bool // which meta pages are valid
	unmap     func() error
}

func (m *image) close() error { return m.unmap() }

// openImage maps file, selects its meta page, and verifies that the file is not truncated. The caller must close the
// image.
func openImage(file *os.File, name string) (*image, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}

	img := &image{file: name}
	if info.Size() < headerLen+metaLen {
		return nil, img.corruptFile("the file has only %d bytes", info.Size())
	}

	img.data, img.unmap, err = mapFile(file, info.Size())
	if err != nil {
		return nil, err
	}

	offset, err := runUntilFault(&img.source, func() error { return img.findMeta(info.Size()) })
	if offset >= 0 {
		err = &readError{file: name, offset: offset} // the mapping ends where the file does
	}
	if err != nil {
		return nil, errors.Join(err, img.close())
	}
	return img, nil
}

// corruptFile returns a corruption error that has no specific offset.
func (m *image) corruptFile(format string, args ...any) *CorruptError {
	return &CorruptError{File: m.file, Offset: -1, What: fmt.Sprintf(format, args...)}
}

// findMeta selects the newest valid meta page, as bbolt does, and checks that a file of size bytes has all its pages.
func (m *image) findMeta(size int64) error {
	first, second := m.parseMetaPages(size)
	m.metaValid = [2]bool{first.valid, second.valid}

	secondIsNewer := second.valid && second.txid > first.txid
	switch {
	case first.valid && !secondIsNewer:
		m.meta = first.meta
	case second.valid:
		m.meta = second.meta
	default:
		return m.corruptFile("both of its meta pages are corrupt")
	}

	m.pageSize = m.meta.pageSize
	m.pages = m.meta.pages
	m.root = m.meta.root

	const minPages = 4 // two meta pages, the free list and the root
	pagesInFile := uint64(size) / uint64(m.pageSize)
	if m.pages < minPages || m.pages > pagesInFile {
		return m.corruptFile("the file has %d bytes; its %d pages need %d", size, m.pages, m.pages*uint64(m.pageSize))
	}
	return nil
}

// parsedMeta is the result of decoding one meta page.
type parsedMeta struct {
	meta
	valid bool
}

// parseMetaPages decodes the two meta pages, which are pages 0 and 1 of the file.
func (m *image) parseMetaPages(fileSize int64) (first, second parsedMeta) {
	first.meta, first.valid = parseMeta(m.data)
	if !first.valid {
		// The page size is unknown, and so is the offset of the second page.
		second.meta, second.valid = m.searchSecondMeta(fileSize)
		return first, second
	}

	secondOffset := int64(first.pageSize)
	if secondOffset < fileSize {
		second.meta, second.valid = parseMeta(m.data[secondOffset:])
	}

	// The two are identical only if the disk has written one page over the other. Only the original counts as valid.
	if second.valid && first.meta == second.meta {
		originalPageID := byteOrder.Uint64(m.data) // a page begins with its ID, which was copied too
		if originalPageID == 0 {
			second.valid = false
		} else {
			first.valid = false
		}
	}
	return first, second
}

// searchSecondMeta looks for the second meta page at every possible page size, for a file that has lost the first.
func (m *image) searchSecondMeta(fileSize int64) (meta, bool) {
	const smallestPage = 1 << 10
	const largestPage = 16 << 20

	// The second page begins one page size into the file, and a meta page records that size.
	for guess := int64(smallestPage); guess <= largestPage && guess < fileSize; guess *= 2 {
		second, ok := parseMeta(m.data[guess:])
		if ok && int64(second.pageSize) == guess {
			return second, true
		}
	}
	return meta{}, false
}

// These values record how each page is used while a file is checked.
const (
	pageUnclaimed byte = iota
	pageClaimed
	pageUnreadLeaf // an unread leaf, whose overflow pages are not claimed yet
)

// claim records the use of count pages, starting at firstID, in uses, which has one byte per page of the file. It fails
// if a page is outside the file or already claimed.
func (m *image) claim(uses []byte, firstID, count uint64, use byte) error {
	for i := range count {
		id := firstID + i
		if id >= uint64(len(uses)) {
			return m.corruptFile("a reference to page %d of %d", id, len(uses))
		}
		if uses[id] != pageUnclaimed {
			return m.corruptError(id, "page %d is used twice, or is free and in use", id)
		}

		uses[id] = use
	}
	return nil
}

// claimFree validates the list of free pages, and marks both the pages that it lists and those that store it. uses has
// one byte per page of the file. Marking a page twice is an error, which detects a page with two owners.
func (m *image) claimFree(uses []byte) error {
	if m.meta.freelist == noFreelist {
		return m.corruptFile("it has no list of free pages")
	}

	raw, err := m.rawPage(m.meta.freelist)
	if err != nil {
		return err
	}

	id := m.meta.freelist
	headerID := byteOrder.Uint64(raw)
	flags := byteOrder.Uint16(raw[headerFlagsOffset:])
	if headerID != id || flags != flagFreelist {
		return m.corruptError(id, "page %d is not the list of free pages: its header has ID %d, kind %#x",
			id, headerID, flags)
	}

	pageCount := uint64(len(raw) / m.pageSize)
	if err := m.claim(uses, id, pageCount, pageClaimed); err != nil {
		return err
	}

	return m.claimListedPages(uses, raw)
}

// claimListedPages marks the pages in bbolt's free list in uses, which has one byte per page of the file. raw is the
// list's own page: a header, followed by 8-byte page IDs. It fails if the list is malformed or names a page that is
// already marked.
func (m *image) claimListedPages(uses, raw []byte) error {
	const idLen = 8

	id := m.meta.freelist
	count, list := splitFreelistPage(raw)
	if count > uint64(len(list))/idLen {
		return m.corruptError(id, "page %d: a list of %d free pages does not fit", id, count)
	}

	// The IDs must ascend, and begin after the meta pages 0 and 1.
	prevID := uint64(1)
	for i := range int(count) {
		freeID := byteOrder.Uint64(list[idLen*i:])
		if freeID <= prevID || freeID >= m.pages {
			return m.corruptError(id, "page %d: entry %d of the list of free pages is wrong", id, i)
		}

		if err := m.claim(uses, freeID, 1, pageClaimed); err != nil {
			return err
		}
		prevID = freeID
	}
	return nil
}

// splitFreelistPage returns the number of page IDs that the free list declares, and the bytes from the first ID on.
func splitFreelistPage(raw []byte) (count uint64, list []byte) {
	const countOffset = 10 // after the page's ID and flags
	count = uint64(byteOrder.Uint16(raw[countOffset:]))
	list = raw[headerLen:]

	// If the count does not fit the header's 16 bits, bbolt writes 0xffff there and the count before the list.
	if count == 0xffff {
		return byteOrder.Uint64(list), list[8:]
	}
	return count, list
}

// verify checks that every page is either free or used exactly once, so that a corrupt free list cannot make bbolt
// overwrite a live page. It reads only the branches and the leaves that have overflow pages: on the order of 10 MiB for
// a file of 4 GiB.
func (m *image) verify() error {
	branchLevels, err := m.height()
	if err != nil {
		return err
	}

	// The leaves are one level below the last branches. Those list their page IDs, so most leaves need not be read.
	pageChecker := checker{image: m, skippedLeafLevel: branchLevels + 1}
	if err := pageChecker.checkAllPages(); err != nil {
		return err
	}

	if len(pageChecker.report.Problems) > 0 {
		return pageChecker.report.Problems[0]
	}
	return nil
}

// height returns the number of levels above the leaves.
func (m *image) height() (int, error) {
	id := m.root
	for depth := range maxDepth {
		page, err := m.loadByID(id)
		if err != nil {
			return 0, err
		}
		if page.leaf {
			return depth, nil
		}

		id = page.child(0) // all leaves are at the same depth, so any child will do
	}
	return 0, m.corruptError(m.root, "the tree is deeper than %d levels", maxDepth)
}
