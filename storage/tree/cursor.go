package tree

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"qserver/internal/bulk"
)

// maxDepth bounds a descent, so that a cycle in a corrupt file cannot loop forever. 32 levels hold more than any disk.
const maxDepth = 32

// source gives verified access to the pages that a transaction began with, which do not change while it is open. A
// source and its cursors belong to that transaction's goroutine, and need no lock.
type source struct {
	file     string
	data     []byte // the mapped file; at least pages*pageSize bytes
	pageSize int
	pages    uint64
	root     uint64

	osReadAheadOff bool // data is bbolt's mapping, in which the kernel does not read ahead
	fetchesLeft    int  // how many more pages beginLoad fetches
	levels         int  // of the tree; 0 before the first descent

	yielder bulk.Yielder // of scans

	writing      bool                // in a write transaction, where verified holds leaves as well as branches
	verified     map[uint64]struct{} // pages that need not be verified again
	recentLeaves [16]uint64          // likewise, for a reader: its last leaves, newest first
	inCallback   bool                // a caller's callback is running, and its panics must propagate
	largeBytes   int64               // total size of the large pages and values that a commit may copy

	rebuilt map[uint64]page // by ID: the replacements of corrupt branches; only Check has any

	patch func(offset int64, mapped, restored []byte) error // Tree.patchPage, if writing
}

// countLargeCopy adds the size of a page or value that a commit may copy to s.largeBytes, if it is a large one.
func (s *source) countLargeCopy(size int) {
	if size >= bulk.Large {
		s.largeBytes += int64(size)
	}
}

// corruptError returns an error that describes corruption in page id, with that page's offset in the file.
func (s *source) corruptError(id uint64, format string, args ...any) *CorruptError {
	return &CorruptError{
		File:   s.file,
		Offset: int64(id) * int64(s.pageSize),
		What:   fmt.Sprintf(format, args...),
	}
}

func (s *source) corruptBlockKeyError(id uint64) *CorruptError {
	return s.corruptError(id, "the key of a block in page %d is corrupt", id)
}

// rawPage returns page id with its overflow pages. It verifies only that they lie inside the file.
func (s *source) rawPage(id uint64) ([]byte, error) {
	if id < metaPageCount || id >= s.pages {
		what := fmt.Sprintf("a reference to page %d of %d", id, s.pages)
		return nil, &CorruptError{File: s.file, Offset: -1, What: what}
	}

	pageSize := uint64(s.pageSize)
	rest := s.data[id*pageSize : s.pages*pageSize] // from this page to the end of the file
	overflow := uint64(byteOrder.Uint32(rest[headerOverflowOffset:]))
	pageCount := 1 + overflow
	if pageCount > s.pages-id {
		return nil, s.corruptError(id, "page %d: %d overflow pages extend past the end of the file", id, overflow)
	}

	return rest[:pageCount*pageSize], nil
}

// loadByID verifies and returns the page with this id, whichever key it begins with.
func (s *source) loadByID(id uint64) (page, error) { return s.load(id, nil) }

// load verifies and returns the page with this id. Unless firstKey is nil, the page must begin with that key.
func (s *source) load(id uint64, firstKey []byte) (page, error) {
	if s.rebuilt != nil {
		if branch, ok := s.rebuilt[id]; ok {
			return branch, s.checkFirstKey(&branch, firstKey)
		}
	}

	// Where the OS does not read ahead, time the first read of a page: a slow one turns prefetching on.
	verified := s.isVerified(id)
	if s.osReadAheadOff && !verified {
		began := s.beginLoad(id)
		defer s.endLoad(began)
	}

	raw, err := s.rawPage(id)
	if err != nil {
		return page{}, err
	}

	loaded := parsePageHeader(id, raw)
	if !verified {
		if err := s.verifyAndRepair(&loaded, firstKey); err != nil {
			return page{}, err
		}
		s.rememberVerified(&loaded)
	}

	return loaded, s.checkFirstKey(&loaded, firstKey)
}

// isVerified reports whether page id can be loaded without verification.
func (s *source) isVerified(id uint64) bool {
	_, verified := s.verified[id]
	return verified || slices.Contains(s.recentLeaves[:], id)
}

// parsePageHeader returns the unverified page whose bytes are raw.
func parsePageHeader(id uint64, raw []byte) page {
	// A page's header begins with its ID (8 bytes), its flags (2) and its number of elements (2).
	const headerCountOffset = 10
	flags := byteOrder.Uint16(raw[headerFlagsOffset:])
	count := byteOrder.Uint16(raw[headerCountOffset:])
	return page{id: id, buf: raw, count: int(count), leaf: flags == flagLeaf}
}

// verifyAndRepair checks the structure of the page node. firstKey is its first key according to its parent, or nil.
//
// One kind of corruption can be repaired. A block, a row that packs many small ones, repeats its key in its value, so a
// corrupt key is restored from there. A reader does that only in memory, and a write transaction also in the file.
func (s *source) verifyAndRepair(node *page, firstKey []byte) error {
	id := node.id
	raw := node.buf // after a repair, node.buf is a corrected copy
	isRoot := id == s.root
	if err := node.verify(s.pageSize, isRoot, firstKey); err != nil {
		return s.corruptError(id, "%v", err)
	}

	// bbolt reads the page from the file and would use the corrupt key, so write the corrected one there.
	if s.writing && node.keyWasCorrupt {
		fileOffset := int64(id) * int64(s.pageSize)
		if err := s.patch(fileOffset, raw, node.buf); err != nil {
			return errors.Join(s.corruptBlockKeyError(id), err)
		}
	}
	return nil
}

// rememberVerified lets later loads of node skip verification. A write transaction remembers every page. A read
// transaction remembers every branch, but only its latest leaves.
func (s *source) rememberVerified(node *page) {
	keepUntilTxEnds := s.writing || !node.leaf
	if keepUntilTxEnds {
		if s.verified == nil {
			s.verified = make(map[uint64]struct{})
		}
		s.verified[node.id] = struct{}{}
		s.countLargeCopy(len(node.buf)) // a commit may have to copy the page
	} else if !node.keyWasCorrupt { // otherwise, the next load must repair the key again
		// Push the leaf onto the front, and drop the oldest.
		copy(s.recentLeaves[1:], s.recentLeaves[:])
		s.recentLeaves[0] = node.id
	}
}

// readGuard turns a panic during a read of pages into an error. Even a verified page can cause a panic, because a
// failing disk may return different bytes on the next read.
type readGuard struct {
	src           *source
	wasInCallback bool // src.inCallback before the read; a callback may start a nested one
}

// beginGuardedRead marks the start of code that reads pages, as opposed to a caller's callback. The caller must defer
// the guard's recoverAsCorruption.
func (s *source) beginGuardedRead() readGuard {
	guard := readGuard{src: s, wasInCallback: s.inCallback}
	s.inCallback = false
	return guard
}

// recoverAsCorruption, when deferred, ends the read. It turns a panic into a *CorruptError in *err, unless a caller's
// callback raised it. A memory fault is not corruption, and continues to catchFaults.
func (g readGuard) recoverAsCorruption(err *error) {
	// inCallback is cleared when a callback returns, so it is still set only if one did not return.
	callbackPanicked := g.src.inCallback
	g.src.inCallback = g.wasInCallback // this read may be nested in another read's callback
	if callbackPanicked {
		return
	}

	recovered := recover()
	if _, isFault := recovered.(memoryFault); isFault {
		panic(recovered)
	}
	if recovered != nil {
		*err = panicToError(g.src.file, "read a page", recovered)
	}
}

// checkFirstKey returns an error unless a page begins with firstKey, the key recorded in its parent. A nil firstKey
// matches any page.
func (s *source) checkFirstKey(node *page, firstKey []byte) error {
	if firstKey == nil {
		return nil
	}

	if node.count == 0 || !bytes.Equal(node.key(0), firstKey) {
		return s.corruptError(node.id, "page %d does not begin with the key recorded in its parent", node.id)
	}
	return nil
}

// cursor walks over the rows of a source in the order of their keys. Pages that stay in its path are verified once.
type cursor struct {
	src        *source
	path       []level // from the root to the leaf
	depth      int     // levels in use
	prefetcher leafPrefetcher

	onCorrupt func(*CorruptError) // called for a corrupt page, which is then skipped; if nil, such a page is an error
}

type level struct {
	page  page
	index int // element of the row, or of the child that is the next level
}

// row returns the stored key and value that the cursor is at, or false at the end.
func (c *cursor) row() (key, value []byte, ok bool) {
	if c.depth == 0 {
		return nil, nil, false
	}

	pos := &c.path[c.depth-1]
	if pos.index >= pos.page.count {
		return nil, nil, false
	}
	return pos.page.key(pos.index), pos.page.value(pos.index), true
}

// position returns the page and index at the end of the cursor's path. Between calls, that page is a leaf.
func (c *cursor) position() *level { return &c.path[c.depth-1] }

// descend moves to the leaf in which key belongs, and to its first row at or after key. Unlike seek, it stays in that
// leaf, so the cursor may end up past the leaf's last row.
func (c *cursor) descend(key []byte) error {
	c.depth = 0
	pageID := c.src.root
	var firstKey []byte // nil, because the root may begin with any key
	for {
		pos, err := c.push(pageID, firstKey)
		if err != nil {
			return err
		}

		if pos.page.leaf {
			pos.index = pos.page.search(0, key)
			c.src.levels = c.depth
			return nil
		}

		pos.index = pos.page.searchBranch(key)
		pageID = pos.page.child(pos.index)
		firstKey = pos.page.key(pos.index)
	}
}

// seekFirst moves to the first row of the file.
func (c *cursor) seekFirst() error { return c.descend(nil) }

// push descends to page id: it adds the page to the cursor's path, and returns that level, positioned at the first
// element. Unless firstKey is nil, the page must begin with that key.
func (c *cursor) push(id uint64, firstKey []byte) (*level, error) {
	if c.depth == maxDepth {
		return nil, c.src.corruptError(id, "the tree is deeper than %d levels", maxDepth)
	}

	if c.depth == len(c.path) {
		c.path = append(c.path, level{})
	}

	// Levels beyond c.depth keep the pages of the previous descent, which need not be verified again.
	pos := &c.path[c.depth]
	alreadyLoaded := pos.page.buf != nil && pos.page.id == id
	if alreadyLoaded {
		if err := c.src.checkFirstKey(&pos.page, firstKey); err != nil {
			return nil, err
		}
	} else {
		loaded, err := c.src.load(id, firstKey)
		if err != nil {
			pos.page.buf = nil
			return nil, err
		}
		pos.page = loaded
	}

	pos.index = 0
	c.depth++
	return pos, nil
}

// seek goes to the first row whose key is not below key.
func (c *cursor) seek(key []byte) error {
	if err := c.descend(key); err != nil {
		return c.skipCorrupt(err)
	}

	// A neighboring row that fails its checksum may be the one sought, with a corrupted key. That is an error only
	// without onCorrupt. A scan with onCorrupt continues, and reports the corrupt rows that it visits.
	if err := c.verifyAdjacentRows(key); err != nil && c.onCorrupt == nil {
		return err
	}

	if pos := c.position(); pos.index >= pos.page.count {
		return c.nextLeaf()
	}
	return nil
}

// next goes to the next row.
func (c *cursor) next() error {
	pos := c.position()
	pos.index++
	if pos.index < pos.page.count {
		return nil
	}
	return c.nextLeaf()
}

// nextLeaf goes to the first row of the next leaf, or to the end.
func (c *cursor) nextLeaf() error {
	previous := c.position().page
	c.moveToParent()
	moveErr := c.nextSubtree()
	if err := c.skipCorrupt(moveErr); err != nil {
		return err
	}
	if c.atEnd() {
		return nil
	}

	if next := &c.position().page; !c.src.inOrder(&previous, next) {
		return c.src.corruptError(previous.id, "page %d overlaps the key range of page %d", previous.id, next.id)
	}
	return nil
}

// moveToParent removes the last page from the cursor's path.
func (c *cursor) moveToParent() { c.depth-- }

// atEnd reports whether the cursor has moved past the tree's last leaf.
func (c *cursor) atEnd() bool { return c.depth == 0 }

// nextSubtree moves to the first row of the next subtree. The path must end at a branch; if that has no further child,
// it climbs to an ancestor that does. At the end of the tree, c.depth becomes 0.
func (c *cursor) nextSubtree() (err error) {
	// Climb while the branch has no further child.
	startDepth := c.depth
	for !c.atEnd() && c.position().index+1 >= c.position().page.count {
		c.moveToParent()
	}
	if c.atEnd() {
		return nil
	}

	pos := c.position()
	pos.index++
	if c.depth == startDepth { // after a climb, the children are branches, not leaves
		c.prefetcher.prefetchNextLeaves(c.src, pos)
	}

	// Descend to the subtree's first leaf.
	for !pos.page.leaf {
		pos, err = c.push(pos.page.child(pos.index), pos.page.key(pos.index))
		if err != nil {
			return err
		}
	}
	return nil
}

// skipCorrupt handles err, the result of loading a page. If it is corruption and c.onCorrupt is set, skipCorrupt
// reports it and moves to the next readable leaf. Otherwise it returns err. A corrupt root cannot be skipped.
func (c *cursor) skipCorrupt(err error) error {
	for c.onCorrupt != nil && c.depth > 0 {
		corruption, ok := errors.AsType[*CorruptError](err)
		if !ok {
			break
		}

		c.onCorrupt(corruption)
		err = c.nextSubtree()
	}
	return err
}

// inOrder reports whether all keys of left sort before all keys of right.
func (s *source) inOrder(left, right *page) bool {
	if left.count == 0 || right.count == 0 {
		return true
	}

	lastLeftKey := left.key(left.count - 1)
	return bytes.Compare(lastLeftKey, right.key(0)) < 0
}

// maxVerifiedNeighborBytes is the size of the largest row that is verified only because a search ended beside it. One
// large plain row can be the neighbour of millions of packed ones.
const maxVerifiedNeighborBytes = 64 << 10

// verifyAdjacentRows checks that a row does not merely look absent because its key is corrupt. Such a row would still
// be in its old place, so it verifies the row at the cursor and the one before it in the leaf. It returns an error if
// one fails its checksum and may belong to key's table. A nil result does not say whether key exists.
//
// The cursor must already be where key belongs. key must begin with the byte that identifies its table. Rows larger
// than maxVerifiedNeighborBytes are not verified.
func (c *cursor) verifyAdjacentRows(key []byte) error {
	pos := c.position()
	first := max(pos.index-1, 0)
	last := min(pos.index, pos.page.count-1)

	for i := first; i <= last; i++ {
		stored := pos.page.value(i)
		if len(stored) > maxVerifiedNeighborBytes {
			continue
		}

		neighborKey := pos.page.key(i)
		_, _, intact := verifyValue(neighborKey, stored)
		if !intact && mayBelongTo(key[0], neighborKey, stored) {
			return c.checksumError(i)
		}
	}
	return nil
}

// mayBelongTo reports whether a row that fails its checksum may belong to the table whose keys begin with prefix:
// either its key has that prefix, or restoring the prefix fixes the checksum. This keeps a corrupt row from blocking
// reads of adjacent tables.
func mayBelongTo(prefix byte, key, stored []byte) bool {
	if key[0] == prefix {
		return true
	}

	restoredKey := append([]byte{prefix}, key[1:]...)
	_, _, intact := verifyValue(restoredKey, stored)
	return intact
}

// nextLeafStartsBefore reports whether the cursor is at the last row of its leaf, and the next leaf begins before end.
// A scan uses it to detect a corrupt key that has made it stop early. The cursor is unusable afterwards.
func (c *cursor) nextLeafStartsBefore(end []byte) bool {
	if pos := c.position(); pos.index+1 < pos.page.count {
		return false // the order of the keys within a leaf is already verified
	}

	c.moveToParent()
	if err := c.nextSubtree(); err != nil {
		return false // a read that needs that page reports the corruption
	}

	key, _, ok := c.row()
	return ok && bytes.Compare(key, end) < 0
}

// checkWithinLeaf returns an error if key belongs to a later leaf. A misdirected write can put a row with a valid
// checksum there.
func (c *cursor) checkWithinLeaf(key []byte) error {
	_, upperBound := c.bounds() // nil for the last leaf
	if upperBound != nil && bytes.Compare(key, upperBound) >= 0 {
		id := c.position().page.id
		return c.src.corruptError(id, "page %d overlaps the key range of the next page", id)
	}
	return nil
}

// checksumError returns the error for a checksum mismatch in row i of the current leaf.
func (c *cursor) checksumError(i int) *CorruptError {
	pos := c.position()
	return c.src.corruptError(pos.page.id, "row %d of page %d fails its checksum", i, pos.page.id)
}

// currentRowChecksumError returns the error for a corrupt row at the cursor.
func (c *cursor) currentRowChecksumError() *CorruptError { return c.checksumError(c.position().index) }

// verifySiblings verifies the left and right sibling of each page from the root down to the cursor's leaf. A write
// needs this because bbolt may merge a page with a sibling, which it does not check. A lookup that finds nothing needs
// it because a corrupt branch may have led to the wrong leaf.
func (c *cursor) verifySiblings() error {
	for depth := range c.depth - 1 {
		parent := &c.path[depth]
		child := &c.path[depth+1].page
		if err := c.src.verifySibling(parent, parent.index-1, child); err != nil {
			return err
		}
		if err := c.src.verifySibling(parent, parent.index+1, child); err != nil {
			return err
		}
	}
	return nil
}

// verifySibling verifies child i of parent, if there is one, and checks that it fits beside child, the current one.
func (s *source) verifySibling(parent *level, i int, child *page) error {
	if i < 0 || i >= parent.page.count {
		return nil
	}

	sibling, err := s.load(parent.page.child(i), parent.page.key(i))
	if err != nil {
		return err
	}

	// Siblings must be both leaves or both branches, and their keys must not overlap.
	left := &sibling
	right := child
	if i > parent.index {
		left, right = right, left
	}
	if sibling.leaf != child.leaf || !s.inOrder(left, right) {
		return s.corruptError(sibling.id, "page %d is inconsistent with its neighbor, page %d", sibling.id, child.id)
	}
	return nil
}

// bounds returns the key range [from, to) of the cursor's leaf. A nil bound is open.
func (c *cursor) bounds() (from, to []byte) {
	// Each branch on the way from the root to the leaf can narrow the range.
	for depth := range c.depth - 1 {
		pos := &c.path[depth]
		if pos.index > 0 {
			from = pos.page.key(pos.index)
		}
		if pos.index+1 < pos.page.count {
			to = pos.page.key(pos.index + 1)
		}
	}
	return from, to
}
