package tree

import (
	"bytes"
	"slices"
)

// lostBranch is a branch page that fails verification. It holds no rows itself, and its leaves can be found without it:
// they are the leaves in its key range that are not free.
type lostBranch struct {
	id         uint64
	first, end []byte // its keys lie in [first, end); a nil bound is open
	depth      int
	problem    error
	leaves     []childRef
}

// childRef is an element of a branch page.
type childRef struct {
	firstKey []byte
	id       uint64
}

// rebuildBranches reports each corrupt branch page, and replaces it in memory with one that lists its leaves, so that
// the rest of the check reaches their rows. It does nothing without the list of free pages, because a free page holds
// rows that have since been changed or deleted.
func (c *checker) rebuildBranches() {
	img := c.image
	search := branchSearch{image: img, leafDepth: -1, visited: make(map[uint64]bool)}
	search.walk(img.root, nil /* first */, nil /* end */, 0 /* depth */)
	lost := slices.DeleteFunc(search.lost, func(page *lostBranch) bool { return page.depth == search.leafDepth })
	if len(lost) == 0 {
		return
	}

	isFree := make([]byte, img.pages)
	if err := img.claimFree(isFree); err != nil {
		c.addProblem(img.corruptFile("the pages below %d corrupt branches cannot be told from free ones", len(lost)))
		return
	}
	c.findLeaves(lost, isFree)

	img.rebuilt = make(map[uint64]page)
	for _, branch := range lost {
		if len(branch.leaves) > 0 {
			_ = c.recordIfCorrupt(branch.problem) // a read fails only on corruption
			img.rebuilt[branch.id] = branch.rebuild()
		}
	}
}

// branchSearch walks over the branches of a file, and collects the pages that fail verification.
type branchSearch struct {
	image     *image
	leafDepth int // -1 until a leaf is found
	visited   map[uint64]bool
	lost      []*lostBranch // in key order; may include leaves that precede the first intact one
}

// walk visits page id, whose keys lie in [first, end), and the branches below it.
func (s *branchSearch) walk(id uint64, first, end []byte, depth int) {
	if depth == s.leafDepth || depth == maxDepth || s.visited[id] {
		return
	}
	if id < metaPageCount || id >= s.image.pages {
		return // the parent is at fault
	}
	s.visited[id] = true

	node, err := s.image.loadByID(id)
	if err != nil {
		s.lost = append(s.lost, &lostBranch{id: id, first: first, end: end, depth: depth, problem: err})
		return
	}
	if node.leaf {
		s.leafDepth = max(s.leafDepth, depth)
		return
	}

	for i := range node.count {
		s.walk(node.child(i), node.key(i), node.childEnd(i, end), depth+1)
	}
}

// findLeaves reads every page that is in use, and adds each leaf to the lost branch in whose key range it begins.
func (c *checker) findLeaves(lost []*lostBranch, isFree []byte) {
	img := c.image
	for id := uint64(metaPageCount); id < img.pages; id++ {
		if isFree[id] != pageUnclaimed {
			continue
		}
		node, err := img.loadByID(id)
		if err != nil {
			continue
		}

		id += uint64(len(node.buf)/img.pageSize) - 1 // skips the overflow pages, in which a row may imitate a page
		c.noteBytesRead(len(node.buf))
		if !node.leaf || node.count == 0 {
			continue
		}

		key := node.key(0)
		for _, branch := range lost {
			endsAfterKey := branch.end == nil || bytes.Compare(key, branch.end) < 0
			if endsAfterKey && bytes.Compare(key, branch.first) >= 0 {
				branch.leaves = append(branch.leaves, childRef{firstKey: bytes.Clone(key), id: node.id})
			}
		}
	}
}

// rebuild returns a branch page whose children are b's leaves. It may be larger than any page of the file.
func (b *lostBranch) rebuild() page {
	children := b.leaves
	slices.SortFunc(children, func(x, y childRef) int { return bytes.Compare(x.firstKey, y.firstKey) })

	// A branch must begin with the key that its parent records. If that leaf is lost too, refer to an invalid page.
	if b.first != nil && !bytes.Equal(children[0].firstKey, b.first) {
		children = slices.Insert(children, 0, childRef{firstKey: b.first})
	}

	buf := make([]byte, headerLen+elementLen*len(children))
	for i, child := range children {
		start := headerLen + elementLen*i
		byteOrder.PutUint32(buf[start:], uint32(len(buf)-start)) // the distance to the key
		byteOrder.PutUint32(buf[start+4:], uint32(len(child.firstKey)))
		byteOrder.PutUint64(buf[start+8:], child.id)
		buf = append(buf, child.firstKey...)
	}
	return page{id: b.id, buf: buf, count: len(children)}
}
