package tree

import "io"

// Size returns how many bytes WriteTo writes.
func (v *View) Size() int64 { return v.tx.Size() }

// WriteTo writes this state as a tree file, page by page and unverified. Free pages are written as zeros: they hold
// deleted rows.
func (v *View) WriteTo(w io.Writer) (int64, error) {
	zeroer := &freePageZeroer{w: w, image: image{source: *v.src}}
	written, err := v.tx.WriteTo(zeroer)
	if zeroer.err != nil { // prefer the original error: if writing a meta page fails, bbolt keeps only its text
		err = zeroer.err
	}
	return written, err
}

// freePageZeroer forwards a tree file to w with its free pages zeroed. The first Write must contain the meta page.
type freePageZeroer struct {
	w      io.Writer
	image  image
	isFree []bool // by page ID
	offset int64
	buf    []byte
	err    error
}

// Write forwards the next bytes of a tree file to b.w. It replaces free pages with zeros, because they may hold deleted
// rows. The first call must get the meta page, which locates the list of free pages.
func (b *freePageZeroer) Write(data []byte) (int, error) {
	if b.isFree == nil {
		b.isFree, b.err = b.findFree(data)
		if b.err != nil {
			return 0, b.err
		}
	}

	// A Writer must not modify data, so work on a copy.
	b.buf = append(b.buf[:0], data...)
	b.zeroFreePages()

	// Keep the error in b.err too, because bbolt, the caller, keeps only its text if data is a meta page.
	var written int
	written, b.err = b.w.Write(b.buf)
	return written, b.err
}

// zeroFreePages clears the free pages in b.buf, which may begin and end in the middle of a page, and advances b.offset.
func (b *freePageZeroer) zeroFreePages() {
	pageSize := int64(b.image.pageSize)
	rest := b.buf

	for len(rest) > 0 {
		leftInPage := pageSize - b.offset%pageSize
		chunkLen := min(int64(len(rest)), leftInPage)
		pageID := b.offset / pageSize
		if b.isFree[pageID] {
			clear(rest[:chunkLen])
		}

		rest = rest[chunkLen:]
		b.offset += chunkLen
	}
}

// findFree reports, by page ID, which pages of the file are free. metaPage locates the list of free pages.
func (b *freePageZeroer) findFree(metaPage []byte) ([]bool, error) {
	img := &b.image
	var ok bool
	img.meta, ok = parseMeta(metaPage)
	if !ok {
		return nil, img.corruptFile("its meta page is corrupt")
	}

	// Mark the pages that belong to the list: the free ones that it names, and those that store the list itself.
	marks := make([]byte, img.pages)
	if err := img.claimFree(marks); err != nil {
		return nil, err
	}

	listStart := img.meta.freelist
	list, err := img.rawPage(listStart)
	if err != nil {
		return nil, err
	}
	listEnd := listStart + uint64(len(list)/img.pageSize)

	isFree := make([]bool, img.pages)
	for id := range img.pages {
		belongsToList := marks[id] == pageClaimed
		storesList := listStart <= id && id < listEnd
		isFree[id] = belongsToList && !storesList
	}
	return isFree, nil
}

// HeadLen is how many bytes IsFile needs.
const HeadLen = headerLen + 4

// IsFile reports whether head is the start of a tree file.
func IsFile(head []byte) bool {
	return len(head) >= HeadLen && byteOrder.Uint32(head[headerLen:]) == metaMagic
}
