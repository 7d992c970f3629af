package tree

import (
	"bytes"
	"cmp"
	"errors"
	"hash/fnv"
	"os"
	"slices"
	"syscall"
)

// RebuildMeta replaces the corrupt meta page of the file at path with one for a transaction whose pages are still in
// the file, and reports whether it has found one. Call it on a copy that nothing else has open.
//
// Pages do not name their transaction, so the file alone cannot tell the lost root from an older or abandoned one.
// rank must do that from the rows, which it reads with View.Get. Of the roots that it accepts, RebuildMeta takes the
// one with the lowest rank that is complete: it has its own list of free pages, and passes Check. A corruption error
// from rank only rejects that root. progress, which may be nil, is called as by Check, for each of several passes.
func RebuildMeta(
	path string,
	opts Options,
	progress func(done, total int64),
	rank func(*View) (rank uint64, ok bool, err error),
) (bool, error) {
	file, err := os.OpenFile(path, os.O_RDWR|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return false, err
	}
	img, err := openImage(file, path)
	if err != nil {
		return false, errors.Join(err, file.Close())
	}

	var metaPage []byte
	lostID := slices.Index(img.metaValid[:], false)
	err = catchFaults(path, &img.source, func() error {
		if lostID < 0 {
			return nil
		}

		search := metaSearch{image: img, tables: opts.Tables, progress: progress}
		found, err := search.run(rank)
		if found != nil {
			metaPage = found.encode(uint64(lostID))
		}
		return err
	})
	if err == nil && metaPage != nil {
		_, err = file.WriteAt(metaPage, int64(lostID*img.pageSize))
	}

	err = errors.Join(err, img.close(), file.Close())
	return err == nil && metaPage != nil, err
}

// metaSearch looks for the pages to which a lost meta page referred.
type metaSearch struct {
	image     *image // as of the surviving meta page
	tables    []TableSpec
	progress  func(done, total int64) // may be nil
	roots     []rankedRoot
	freelists []uint64
}

type rankedRoot struct{ id, rank uint64 }

// run returns the meta page of the complete transaction with the lowest rank, or nil if there is none.
func (s *metaSearch) run(rank func(*View) (uint64, bool, error)) (*meta, error) {
	if err := s.findPages(rank); err != nil {
		return nil, err
	}

	slices.SortStableFunc(s.roots, func(a, b rankedRoot) int { return cmp.Compare(a.rank, b.rank) })
	for _, root := range s.roots {
		img := s.imageAt(root.id)
		if !s.newPass(img).findFreelist(s.freelists) {
			continue
		}

		intact, err := s.newPass(img).isIntact()
		if err != nil {
			return nil, err
		}
		if intact {
			return &img.meta, nil
		}
	}
	return nil, nil
}

// newPass returns a checker for one pass over img, which reports its progress and bounds its resident memory.
func (s *metaSearch) newPass(img *image) *checker {
	c := newChecker(img.file, s.tables)
	c.image = img
	c.progress = s.progress
	return c
}

// imageAt returns the file as the next transaction would have left it, if it had this root and used the whole file.
func (s *metaSearch) imageAt(root uint64) *image {
	older := s.image
	pages := uint64(len(older.data) / older.pageSize)
	return &image{
		file: older.file, data: older.data, pageSize: older.pageSize, pages: pages, root: root,
		meta:      meta{pageSize: older.pageSize, root: root, txid: older.meta.txid + 1},
		metaValid: [2]bool{true, true},
	}
}

// findPages collects every page that may be a list of free pages, and every possible root that rank accepts.
func (s *metaSearch) findPages(rank func(*View) (uint64, bool, error)) error {
	const noRoot = 0
	whole := s.imageAt(noRoot)
	reader := s.newPass(whole)

	for id := uint64(metaPageCount); id < whole.pages; id++ {
		reader.notePageRead(whole.pageSize)
		raw, err := whole.rawPage(id)
		if err != nil || byteOrder.Uint64(raw) != id {
			continue
		}
		if byteOrder.Uint16(raw[headerFlagsOffset:]) == flagFreelist {
			s.freelists = append(s.freelists, id)
			continue
		}

		// A root begins with the lowest key. So do its first descendants, but no list of free pages fits those.
		if node, err := whole.loadByID(id); err != nil || !bytes.Equal(node.key(0), formatKey) {
			continue
		}

		order, ok, err := rank(newView(s.tables, &s.imageAt(id).source))
		if _, corrupt := errors.AsType[*CorruptError](err); err != nil && !corrupt {
			return err
		}
		if ok && err == nil {
			s.roots = append(s.roots, rankedRoot{id: id, rank: order})
		}
	}
	return nil
}

// findFreelist reports whether one of the candidates lists exactly the pages that the tree leaves unused, up to some
// end. If so, it completes the meta page of c.image with that list and that end.
func (c *checker) findFreelist(candidates []uint64) bool {
	m := c.image
	treeUses := make([]byte, m.pages)
	if m.claim(treeUses, 0, metaPageCount, pageClaimed) != nil || !c.claimSubtree(treeUses, m.root, 0 /* depth */) {
		return false
	}

	for _, id := range candidates {
		uses := slices.Clone(treeUses)
		m.meta.freelist = id
		if m.claimFree(uses) != nil {
			continue
		}

		end := bytes.LastIndexByte(uses, pageClaimed) + 1
		if !slices.Contains(uses[:end], pageUnclaimed) {
			m.pages, m.meta.pages = uint64(end), uint64(end)
			return true
		}
	}
	return false
}

// claimSubtree marks page id and its descendants in uses, and reports whether all are valid and were unclaimed.
func (c *checker) claimSubtree(uses []byte, id uint64, depth int) bool {
	m := c.image
	node, err := m.loadByID(id)
	if err != nil || depth == maxDepth || m.claim(uses, id, uint64(len(node.buf)/m.pageSize), pageClaimed) != nil {
		return false
	}
	c.notePageRead(len(node.buf))

	for i := 0; !node.leaf && i < node.count; i++ {
		if !c.claimSubtree(uses, node.child(i), depth+1) {
			return false
		}
	}
	return true
}

// isIntact reports whether Check would find no problem in c.image, apart from rows that it had already lost.
func (c *checker) isIntact() (bool, error) {
	if err := c.recordIfCorrupt(c.checkAll()); err != nil {
		return false, err
	}

	isNew := func(problem *CorruptError) bool { return !errors.Is(problem, ErrRowsLost) }
	return !slices.ContainsFunc(c.report.Problems, isNew), nil
}

// encode returns the start of meta page id. See parseMeta for the layout.
func (m *meta) encode(id uint64) []byte {
	buf := make([]byte, headerLen)
	byteOrder.PutUint64(buf, id)
	byteOrder.PutUint16(buf[headerFlagsOffset:], flagMeta)

	const flags, sequence = 0, 0
	for _, field := range []uint32{metaMagic, metaVersion, uint32(m.pageSize), flags} {
		buf = byteOrder.AppendUint32(buf, field)
	}
	for _, field := range []uint64{m.root, sequence, m.freelist, m.pages, m.txid} {
		buf = byteOrder.AppendUint64(buf, field)
	}

	sum := fnv.New64a()
	sum.Write(buf[headerLen:])
	return byteOrder.AppendUint64(buf, sum.Sum64())
}
