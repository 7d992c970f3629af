package tree

import (
	"os"
	"time"
)

// A load that takes at least slowLoad is assumed to have read the disk. Mapping and verifying a cached page usually
// takes far less. mincore would be exact, but systemd's usual system call filter forbids it. Only tests change the
// value.
var slowLoad = 50 * time.Microsecond

// fetchesAfterSlow is above one because cached branches and recent runs lie between the uncached leaves.
const fetchesAfterSlow = 16

// beginLoad starts timing the first access to page id, and returns the start time for endLoad. If a recent load was
// slow, it also fetches the whole page from disk.
//
// Outside the page cache, a page of 16 KiB usually costs four page faults, each with its own disk read. The Go
// scheduler does not see a fault, so other goroutines lose that core meanwhile. fetch avoids both, but wastes CPU time
// on a cached page. A transaction therefore fetches pages only after one was slow to load. It leaves out their overflow
// pages, which it may not need.
func (s *source) beginLoad(id uint64) time.Time {
	began := time.Now()
	if s.fetchesLeft > 0 {
		s.fetchesLeft--
		fetch(s.mappedPages(id, 1))
	}
	return began
}

// endLoad finishes timing a page load. A slow one has probably read the disk, so beginLoad will fetch the next few
// pages whole, instead of leaving them to page faults.
func (s *source) endLoad(began time.Time) {
	if time.Since(began) >= slowLoad {
		s.fetchesLeft = fetchesAfterSlow
	}
}

// prefetchIfDiskWasSlow speeds up a search for key in several sorted runs. Each run needs one leaf page, so it asks the
// kernel for all of them at once, and the disk reads overlap. It reports whether prefetching was in effect.
//
// It does nothing while pages seem to be cached. Nor does it in a write transaction, where loading a page has side
// effects, such as counting it among those that the commit may copy.
func (s *source) prefetchIfDiskWasSlow(runs []*runCursor, key []byte) bool {
	diskWasSlow := s.fetchesLeft != 0 // a slow load sets this countdown
	if !diskWasSlow || s.writing {
		return false
	}

	blockKey := make([]byte, 0, 64)
	for _, run := range runs {
		if !run.needsSearch(key) {
			continue
		}

		blockKey = run.appendBlockKey(blockKey[:0], key)
		id, ok := s.leafOf(blockKey)
		if ok && id != run.pageID { // the cursor's current leaf is already loaded
			s.prefetchPages(id, 1)
		}
	}
	return true
}

// leafOf returns the page ID of the leaf in which storedKey belongs, without reading that leaf. If a branch is corrupt,
// it returns false, and leaves the error for the seek to report.
func (s *source) leafOf(storedKey []byte) (id uint64, ok bool) {
	id = s.root
	var firstKey []byte // of page id, according to its parent; nil for the root

	for range s.levels - 1 {
		branch, err := s.load(id, firstKey)
		if err != nil || branch.leaf {
			return 0, false
		}

		i := branch.searchBranch(storedKey)
		id = branch.child(i)
		firstKey = branch.key(i)
	}
	return id, true
}

// maxAhead is how many leaves are read ahead: 1 MiB of pages of 16 KiB.
const maxAhead = 64

// leafPrefetcher prefetches the leaves that a sequential walk will reach. It starts with a few and then doubles the
// number, so that a short walk stays cheap. Ascending lookups count as a walk only while they stay among the prefetched
// leaves.
type leafPrefetcher struct {
	parent       uint64 // branch above the leaves
	requestedEnd int    // index in parent of the first leaf not requested yet
	windowSize   int    // number of leaves in the last request
}

// prefetchNextLeaves asks the kernel for the leaves that a scan will need next. Call it when the scan moves to the leaf
// at branch.index. A scan's first call requests nothing. The requests then double, from 4 leaves up to maxAhead.
func (p *leafPrefetcher) prefetchNextLeaves(src *source, branch *level) {
	// A long scan keeps its window when it crosses into the next branch. It makes no call for a branch's first leaf, so
	// its first call there has index 1.
	wasPrefetching := p.windowSize > 0
	enteredNextBranch := p.parent != branch.page.id && branch.index == 1
	if wasPrefetching && enteredNextBranch {
		p.parent = branch.page.id
		p.requestedEnd = branch.index
	}

	// Any other change of branch, or a jump past the requested leaves, begins a new scan.
	isNewWalk := p.parent != branch.page.id || branch.index > p.requestedEnd+1
	if isNewWalk {
		*p = leafPrefetcher{parent: branch.page.id, requestedEnd: branch.index}
		return // most lookups and short scans end in this leaf
	}

	// Request more once half of the last request has been used.
	leavesAhead := p.requestedEnd - branch.index
	if leavesAhead > p.windowSize/2 {
		return
	}

	const minAhead = 4
	p.windowSize = min(max(2*p.windowSize, minAhead), maxAhead)
	from := max(p.requestedEnd, branch.index)
	p.requestedEnd = min(from+p.windowSize, branch.page.count)
	src.prefetchChildren(&branch.page, from, p.requestedEnd)
}

// prefetchChildren requests the children [from, to) of a branch, with one call for each series of adjacent pages.
func (s *source) prefetchChildren(branch *page, from, to int) {
	for i := from; i < to; {
		firstID := branch.child(i)
		adjacent := 1
		for i+adjacent < to && branch.child(i+adjacent) == firstID+uint64(adjacent) {
			adjacent++
		}

		s.prefetchPages(firstID, uint64(adjacent))
		i += adjacent
	}
}

// prefetchPages asks the kernel to prefetch count pages starting at id.
func (s *source) prefetchPages(id, count uint64) { willNeed(s.mappedPages(id, count)) }

// mappedPages returns the mapped memory of count pages from id on, aligned for madvise. It is empty if a corrupt
// reference points outside the file, which load reports.
func (s *source) mappedPages(id, count uint64) []byte {
	if id >= s.pages || count > s.pages-id {
		return nil
	}

	pageSize := uint64(s.pageSize)
	start := id * pageSize
	end := (id + count) * pageSize

	osPageSize := uint64(os.Getpagesize())
	alignedStart := start &^ (osPageSize - 1) // rounds down to a multiple of osPageSize
	return s.data[alignedStart:end]
}
