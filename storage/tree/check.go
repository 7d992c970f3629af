package tree

import (
	"errors"
	"fmt"
	"os"
	"syscall"
)

// maxProblems limits the problems that Check lists. A file that has lost a large region would have one per page.
const maxProblems = 1000

// Report is what Check found.
type Report struct {
	Rows     []int64         // per table of the file: intact rows
	Altered  []bool          // per table: the rows found may not be those that were written
	Problems []*CorruptError // the first 1000 problems; empty if the file is intact
	MetaLost bool            // one meta page is corrupt, so the rows may be those before the last transaction
}

// Check verifies the whole file at path without modifying it: its structure, every row's checksum, every row group's
// count and digest, and that every page is either free or used once. It continues past corruption, and calls visit for
// each intact row in key order, with slices that are valid during the call. It calls progress periodically with byte
// counts. Both callbacks may be nil.
//
// Corruption is listed in the report. An error means that visit failed or that the file could not be read. It wraps
// syscall.EIO if a read of the disk has failed, ErrInUse if the file is still open elsewhere after one second, and
// ErrNewerFormat if a later version wrote it.
func Check(
	path string,
	opts Options,
	progress func(done, total int64),
	visit func(table int, key, value []byte) error,
) (Report, error) {
	file, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return Report{}, err
	}
	if err := lock(file, syscall.LOCK_SH); err != nil {
		return Report{}, errors.Join(err, file.Close())
	}

	c := newChecker(path, opts.Tables)
	c.visitRow = visit
	c.progress = progress

	err = c.checkFile(file)
	err = c.recordIfCorrupt(err)
	if err != nil {
		err = fmt.Errorf("check %s: %w", path, err)
	}
	return c.report, errors.Join(err, file.Close())
}

// checker holds the state of one pass over a file, by Check or Open. It is used by a single goroutine.
type checker struct {
	path              string
	image             *image
	view              *View
	tally             tally
	packed            packedRows
	pageUses          []byte // by page: pageUnclaimed, pageClaimed or pageUnreadLeaf
	report            Report
	visitRow          func(table int, key, value []byte) error
	callbackFailed    bool // visitRow has failed, so the error being returned is not a problem of the file
	progress          func(done, total int64)
	pagesRead         int64 // read so far
	bytesSinceRelease int   // bytes read since the mapping was last dropped
	skippedLeafLevel  int   // the level of the leaves (the root is 1) to skip reading them; 0 to read them
}

// newChecker returns a checker for all pages and rows of the file at path.
func newChecker(path string, tables []TableSpec) *checker {
	c := &checker{path: path}
	c.tally.tables = tables
	c.packed.checker = c
	c.report.Rows = make([]int64, len(tables))
	c.report.Altered = make([]bool, len(tables))
	return c
}

// addProblem adds a problem to the report, unless that already lists maxProblems.
func (c *checker) addProblem(problem *CorruptError) {
	if len(c.report.Problems) < maxProblems {
		c.report.Problems = append(c.report.Problems, problem)
	}
}

// recordIfCorrupt adds err to the report and returns nil if it is corruption of the file. It returns any other error
// unchanged.
func (c *checker) recordIfCorrupt(err error) error {
	if corruption, ok := errors.AsType[*CorruptError](err); ok && !c.callbackFailed {
		c.addProblem(corruption)
		return nil
	}
	return err
}

// checkFile maps the file into memory and runs all checks on it.
func (c *checker) checkFile(file *os.File) (err error) {
	c.image, err = openImage(file, c.path)
	if err != nil {
		return err
	}

	err = catchFaults(c.path, &c.image.source, c.checkAll)
	return errors.Join(err, c.image.close())
}

// checkAll checks the meta pages, the format row, and every page and row. It then compares the rows that it has found
// with the totals that the file records.
func (c *checker) checkAll() error {
	c.checkMetaPages()
	c.rebuildBranches()
	if err := c.checkFormat(); err != nil {
		return err
	}

	c.view = newView(c.tally.tables, &c.image.source)
	if err := c.checkAllPages(); err != nil {
		return err
	}

	// The walk over the pages has passed rows to Check's callback in key order, up to the last row that has a bbolt
	// value of its own. Rows that are packed into shared values may sort after that one, so deliver those now.
	afterAllTables := []byte{prefixGroup}
	err := c.packed.deliverBefore(afterAllTables)
	if err := c.recordIfCorrupt(err); err != nil {
		return err
	}

	c.reportTally()
	return nil
}

// checkMetaPages adds a problem to the report for each of the file's two meta pages that is corrupt.
func (c *checker) checkMetaPages() {
	img := c.image
	for i, valid := range img.metaValid {
		if valid {
			continue
		}

		c.report.MetaLost = true
		what := fmt.Sprintf("meta page %d is corrupt; the newest transaction may be lost, using transaction %d",
			i, img.meta.txid)
		c.addProblem(&CorruptError{File: c.path, Offset: int64(i * img.pageSize), What: what})
	}
}

// reportTally adds each table's row count to the report. It also reports lost rows, and every difference between the
// totals that were counted and those that the file records.
func (c *checker) reportTally() {
	const includePackedRows = true
	for _, mismatch := range c.tally.mismatches(includePackedRows) {
		c.addProblem(&CorruptError{File: c.path, Offset: -1, What: mismatch})
	}

	for table := range c.report.Rows {
		prefix := tablePrefix(table)
		c.report.Rows[table] = c.tally.rows[prefix]
		c.report.Altered[table] = c.tally.isAltered(prefix)

		if loss := c.tally.losses[prefix]; loss.rows > 0 || loss.blocks > 0 {
			what := fmt.Sprintf("table %s has %d corrupt rows and lost rows in %d places",
				c.tally.tables[table].Name, loss.rows, loss.blocks)
			c.addProblem(&CorruptError{File: c.path, Offset: -1, Err: ErrRowsLost, What: what})
		}
	}
}

// checkFormat reads the format row. Only a file of another format is an error here.
func (c *checker) checkFormat() error {
	view := newView(nil /* tables */, &c.image.source)
	value, found, err := view.getRaw(formatKey)
	if err != nil || !found {
		return nil // the walk over the pages will find out why
	}

	storedTables, err := parseFormat(value)
	if err != nil {
		return err
	}
	return checkTables(storedTables, c.tally.tables)
}

// checkAllPages records the use of every page by walking the free list and the tree. It reports pages that are used
// twice or not at all.
func (c *checker) checkAllPages() error {
	img := c.image
	c.pageUses = make([]byte, img.pages)
	c.pageUses[0] = pageClaimed // pages 0 and 1 are the meta pages
	c.pageUses[1] = pageClaimed

	freelistErr := img.claimFree(c.pageUses)
	if err := c.recordIfCorrupt(freelistErr); err != nil {
		return err
	}

	if err := c.checkSubtree(img.root, nil /* first */, nil /* end */, 0 /* depth */); err != nil {
		return err
	}

	if freelistErr != nil {
		return nil // free pages would be reported as unclaimed
	}
	return c.reportUnclaimedPages()
}

// reportUnclaimedPages reports the pages that belong to neither the free list nor the tree.
func (c *checker) reportUnclaimedPages() error {
	img := c.image
	for id := uint64(2); id < img.pages; id++ { // pages 0 and 1 are the meta pages
		// A leaf that was not read has claimed only its first page. Read it now, since this may be its overflow.
		if c.pageUses[id] == pageUnclaimed && c.pageUses[id-1] == pageUnreadLeaf {
			err := c.claimOverflow(id - 1)
			if err := c.recordIfCorrupt(err); err != nil {
				return err
			}
		}

		if c.pageUses[id] == pageUnclaimed {
			c.addProblem(img.corruptError(id, "page %d is neither free nor in use", id))
		}
	}
	return nil
}

// claimOverflow reads a leaf, which may span several pages, and marks those after the first as used.
func (c *checker) claimOverflow(leafID uint64) error {
	leaf, err := c.image.loadByID(leafID)
	c.noteBytesRead(len(leaf.buf))
	if err != nil {
		return err
	}

	pageCount := uint64(len(leaf.buf) / c.image.pageSize)
	return c.image.claim(c.pageUses, leafID+1, pageCount-1, pageClaimed)
}

// checkSubtree checks page id and its descendants, whose keys must lie in [first, end). A nil bound is open, and the
// root has depth 0. Each page is claimed in c.pageUses, which reveals one that is used twice. Corruption is added to
// the report instead of being returned, so that the check continues.
func (c *checker) checkSubtree(id uint64, first, end []byte, depth int) error {
	img := c.image

	// The quick check that runs when a file is opened claims the leaves without reading them.
	level := depth + 1 // levels count from 1
	if level == c.skippedLeafLevel {
		const pageCount = 1 // an unread leaf's overflow pages are unknown
		err := img.claim(c.pageUses, id, pageCount, pageUnreadLeaf)
		return c.recordIfCorrupt(err)
	}

	node, err := img.load(id, first)
	if err != nil {
		return c.recordIfCorrupt(err)
	}
	if err := c.visitPage(&node, end, depth); err != nil {
		return c.recordIfCorrupt(err)
	}

	if node.leaf {
		return c.checkLeaf(&node)
	}
	return c.checkChildren(&node, end, depth)
}

// visitPage marks node as used, and checks that it fits its place in the tree. depth is 0 for the root. All keys of
// node must be below upperBound, unless that is nil. After an error, the caller must skip the page's content.
func (c *checker) visitPage(node *page, upperBound []byte, depth int) error {
	img := c.image
	if depth == maxDepth {
		return img.corruptError(node.id, "the tree is deeper than %d levels", maxDepth)
	}

	// A page can be claimed only once, which detects a second reference to it.
	pageCount := uint64(len(node.buf) / img.pageSize)
	if _, isRebuilt := img.rebuilt[node.id]; isRebuilt {
		pageCount = 0 // it is not in the file, and a corrupt reference may have led to a part of another page
	}
	if err := img.claim(c.pageUses, node.id, pageCount, pageClaimed); err != nil {
		return err
	}

	if c.checksOnlyBranches() {
		// Such a check stops above the level of the leaves, so a leaf that it reaches is at the wrong depth.
		if node.leaf {
			return img.corruptError(node.id, "page %d is a leaf among branches", node.id)
		}
	} else if upperBound != nil && !node.endsBefore(upperBound) {
		// The page is still readable, so report the problem and continue.
		c.addProblem(img.corruptError(node.id, "page %d overlaps the key range of the next page", node.id))
	}

	c.notePageRead(len(node.buf))
	return nil
}

// checksOnlyBranches reports whether this is Open's quick check of the file's structure, which skips the leaves.
func (c *checker) checksOnlyBranches() bool { return c.skippedLeafLevel != 0 }

// checkChildren checks each subtree of a branch page, which is at depth and whose keys must precede end.
func (c *checker) checkChildren(branch *page, end []byte, depth int) error {
	for i := range branch.count {
		if err := c.checkSubtree(branch.child(i), branch.key(i), branch.childEnd(i, end), depth+1); err != nil {
			return err
		}
	}
	return nil
}

// notePageRead counts a page of size bytes, and reports progress periodically.
func (c *checker) notePageRead(size int) {
	const pagesPerReport = 1024

	c.pagesRead++
	if c.progress != nil && c.pagesRead%pagesPerReport == 0 {
		pageSize := int64(c.image.pageSize)
		doneBytes := c.pagesRead * pageSize
		totalBytes := int64(c.image.pages) * pageSize
		c.progress(doneBytes, totalBytes)
	}

	c.noteBytesRead(size)
}

// noteBytesRead counts bytes read, and releases the mapped pages after every 16 MiB to bound the process's resident
// memory.
func (c *checker) noteBytesRead(size int) {
	const releaseAfterBytes = 16 << 20

	c.bytesSinceRelease += size
	if c.bytesSinceRelease >= releaseAfterBytes {
		c.bytesSinceRelease = 0
		dropPages(c.image.data)
	}
}

// checkLeaf verifies and counts the rows of a leaf, reports the corrupt ones, and passes the tables' live rows to
// Check's callback.
func (c *checker) checkLeaf(leaf *page) error {
	// Some corrupt keys are repaired when their page is loaded, but only in memory. Report them all the same.
	if leaf.keyWasCorrupt {
		c.addProblem(c.image.corruptBlockKeyError(leaf.id))
	}

	for i := range leaf.count {
		key := leaf.key(i)
		value, sum, intact := verifyValue(key, leaf.value(i))
		wellFormed := false
		if intact {
			wellFormed = c.tally.addIfWellFormed(key, value, sum)
		}
		if !wellFormed { // one message covers both a wrong checksum and a malformed row
			c.addProblem(c.image.corruptError(leaf.id, "row %d of page %d fails its checksum", i, leaf.id))
			continue
		}

		if err := c.deliverPlainRow(key, value); err != nil {
			return err
		}
	}
	return nil
}

// deliverPlainRow passes one bbolt key and value to Check's callback, if they are a live row of a table. The caller has
// verified the row, and has added it to its table's row count in c.tally.
func (c *checker) deliverPlainRow(storedKey, value []byte) error {
	prefix := storedKey[0] // identifies the table
	key := withoutTablePrefix(storedKey)

	// The callback does not see the tree's own metadata and padding rows.
	if !c.tally.isTableByte(prefix) || isSpacer(c.tally.tables, storedKey) {
		return nil
	}

	// A table's small rows may be packed into blocks elsewhere in the file. Deliver those with lower keys first, so
	// that the callback gets all rows in key order.
	err := c.packed.deliverBefore(storedKey)
	if err := c.recordIfCorrupt(err); err != nil {
		return err
	}

	if c.view.isMarkedDeleted(storedKey) {
		c.tally.rows[prefix]-- // only live rows count
		return nil
	}
	return c.deliver(tableOf(storedKey), key, value)
}

// tableOf returns the index of the table that a stored key belongs to. For the tree's own metadata, the result is
// outside the range of the tables.
func tableOf(storedKey []byte) int { return int(storedKey[0]) - prefixTable }

// withoutTablePrefix returns a row's key, given its stored key, whose first byte identifies the table.
func withoutTablePrefix(storedKey []byte) []byte { return storedKey[1:] }

// deliver passes an intact row to Check's callback, if there is one.
func (c *checker) deliver(table int, key, value []byte) (err error) {
	if c.visitRow == nil {
		return nil
	}

	err = c.visitRow(table, key, value)
	c.callbackFailed = err != nil // keeps the error from being reported as corruption of the file
	return err
}
