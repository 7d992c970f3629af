package checkpoint

import (
	"cmp"
	"maps"
	"slices"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/settings"
	"qserver/storage/tree"
)

// No row counts the messages of a group, so their sizes are found by reading key ranges, within a budget. A sample of the tree's keys says
// which ranges are long, however many short ones lie between them.

// GroupCount says which groups GroupSizes counts.
type GroupCount struct {
	Queue    uint32
	PurgedID uint64          // messages with a stamp up to this one are purged
	Reserved map[uint64]bool // IDs of the messages that are not ready, although their rows may say so
	Wanted   []uint64        // hashes of groups that are counted in any case
	Largest  int             // how many of the groups that seem largest are counted too; the others follow if the budget allows
	Budget   int64           // approximate limit on the bytes read
}

// GroupSize is the backlog of a message group.
type GroupSize struct {
	Name    string              // "" if no message was found
	Limit   settings.GroupLimit // of the first message
	Ready   int64
	Partial bool    // Ready is a lower bound
	Share   float64 // estimated fraction of the space of all grouped messages; 0 for a small group
}

const (
	groupSamples = 2048

	// Costs that are charged to the budget in addition to the bytes of the rows.
	countedRowCost   = 64
	countedGroupCost = 2 << 10 // limits their number, and with it the memory
	countSeekCost    = 8 << 10
)

// GroupSizes counts the ready messages of message groups, keyed by group hash. If complete is true, the groups that
// are missing from sizes have no ready messages. It needs no lock.
func (f *File) GroupSizes(query GroupCount) (sizes map[uint64]*GroupSize, complete bool, err error) {
	counter := groupCounter{GroupCount: query, file: f, sizes: make(map[uint64]*GroupSize)}

	// The budget limits the bytes read. Most of it goes to the requested groups and the largest ones.
	quarterBudget := query.Budget / 4
	err = f.View(func(view *tree.View) (err error) {
		counter.view = view
		if err := counter.countWantedAndLargest(3 * quarterBudget); err != nil {
			return err
		}

		complete, err = counter.countOthers(quarterBudget)
		return err
	})

	if wasLongRead := counter.spent > query.Budget/8; wasLongRead {
		f.DropPages() // keeps the memory-mapped file from filling resident memory
	}
	return counter.sizes, complete, err
}

// groupCounter is one call of GroupSizes.
type groupCounter struct {
	GroupCount
	file  *File
	view  *tree.View
	sizes map[uint64]*GroupSize
	spent int64
}

// countWantedAndLargest counts the groups in Wanted and those that a sample of keys shows to be the largest. It counts
// the smallest first, so that their unused share of the budget goes to the larger ones.
func (g *groupCounter) countWantedAndLargest(budget int64) error {
	sample, err := g.sampleGroups()
	if err != nil {
		return err
	}
	chosen := g.chooseGroups(sample.hits)

	// Count each group within an equal share of the remaining budget.
	for i, hash := range chosen {
		share := float64(sample.hits[hash]) / float64(max(1, sample.totalHits))
		g.sizes[hash] = &GroupSize{Share: share}

		budgetLeft := max(0, budget-g.spent)
		groupsLeft := int64(len(chosen) - i)
		groupBudget := budgetLeft / groupsLeft
		if err := g.countGroup(hash, sample.lastKey[hash], groupBudget); err != nil {
			return err
		}
	}
	return nil
}

// groupSample summarizes a sample of the keys of grouped messages. The larger a group is, the more often it is hit.
type groupSample struct {
	hits      map[uint64]int    // by group hash
	lastKey   map[uint64][]byte // the highest sampled key, by group hash
	totalHits int
}

// sampleGroups samples the keys of the queue's ready, grouped messages, to estimate which groups are the largest.
func (g *groupCounter) sampleGroups() (groupSample, error) {
	sample := groupSample{hits: make(map[uint64]int), lastKey: make(map[uint64][]byte)}
	from := groupStart(g.Queue, queue.FirstGroupHash)
	to := laneEnd(g.Queue, queue.LaneReady)

	err := g.view.Sample(schema.Messages, from, to, groupSamples, func(key []byte) {
		order, _, err := schema.DecodeMessageKey(key)
		if err != nil {
			return
		}

		hash := groupHashOf(order)
		sample.hits[hash]++
		sample.totalHits++
		if slices.Compare(key, sample.lastKey[hash]) > 0 {
			sample.lastKey[hash] = key
		}
	})

	maps.DeleteFunc(sample.hits, func(_ uint64, hits int) bool { return hits == 1 }) // a single hit may be chance
	return sample, err
}

// chooseGroups returns the hashes of the groups to count: the g.Largest that appear largest, and those in g.Wanted.
// hits says how often each group occurred in a sample of the messages. The result has no duplicates, and starts with
// the group that has the fewest hits.
func (g *groupCounter) chooseGroups(hits map[uint64]int) []uint64 {
	byHits := func(a, b uint64) int {
		if hits[a] != hits[b] {
			return cmp.Compare(hits[a], hits[b])
		}
		return cmp.Compare(a, b) // makes duplicates adjacent, for Compact
	}

	sampled := slices.SortedFunc(maps.Keys(hits), byHits)
	firstLarge := max(0, len(sampled)-g.Largest)

	chosen := append(sampled[firstLarge:], g.Wanted...)
	slices.SortFunc(chosen, byHits)
	return slices.Compact(chosen)
}

// countGroup counts the ready messages of one group into g.sizes[hash]. lastSampledKey may be nil.
func (g *groupCounter) countGroup(hash uint64, lastSampledKey []byte, budget int64) error {
	size := g.sizes[hash]
	countFrom := func(from []byte) (complete bool, err error) {
		groupEnd := groupStart(g.Queue, hash+1)
		maxSpent := g.spent + budget
		return g.scan(from, groupEnd, maxSpent, func(uint64) *GroupSize { return size })
	}

	reachedEnd, err := countFrom(groupStart(g.Queue, hash))
	size.Partial = !reachedEnd
	if err != nil {
		return err
	}

	// A group can start with so many deleted rows that they use up its budget. Try again near its end.
	sawNoReadyRow := size.Partial && size.Ready == 0
	if sawNoReadyRow && lastSampledKey != nil {
		_, err = countFrom(lastSampledKey)
	}
	return err
}

// countOthers counts the ready messages of the message groups that g.sizes does not have yet, in the order of their
// hashes. It reads about budget bytes at most, and reports whether that was enough for all groups. If not, the group at
// which it stopped is marked as Partial.
func (g *groupCounter) countOthers(budget int64) (complete bool, err error) {
	maxSpent := g.spent + budget

	// Scan the gap before each group that is already counted, and then the rest of the lane.
	from := groupStart(g.Queue, queue.FirstGroupHash)
	for _, countedHash := range slices.Sorted(maps.Keys(g.sizes)) {
		reachedEnd, err := g.countGap(from, groupStart(g.Queue, countedHash), maxSpent)
		if err != nil || !reachedEnd {
			return false, err
		}
		from = groupStart(g.Queue, countedHash+1)
	}
	return g.countGap(from, laneEnd(g.Queue, queue.LaneReady), maxSpent)
}

// countGap adds the groups with keys in [from, to) to g.sizes, and marks the last as Partial if it stops early.
func (g *groupCounter) countGap(from, to []byte, maxSpent int64) (complete bool, err error) {
	var current *GroupSize // the group that the scan has reached
	reachedEnd, err := g.scan(from, to, maxSpent, func(hash uint64) *GroupSize {
		current = g.findOrAddSize(hash)
		return current
	})

	complete = err == nil && reachedEnd
	if !complete && current != nil {
		current.Partial = true
	}
	return complete, err
}

// findOrAddSize returns a group's entry in g.sizes, and charges a new one to the budget.
func (g *groupCounter) findOrAddSize(hash uint64) *GroupSize {
	size := g.sizes[hash]
	if size == nil {
		size = new(GroupSize)
		g.sizes[hash] = size
		g.spent += countedGroupCost
	}
	return size
}

// scan counts the ready messages with keys in [from, to), each in the GroupSize that sizeOf returns for its message
// group. It adds the cost of the read, in bytes, to g.spent. Once that exceeds maxSpent, it stops and returns false.
func (g *groupCounter) scan(
	from, to []byte, maxSpent int64, sizeOf func(hash uint64) *GroupSize,
) (complete bool, err error) {
	complete = true
	chargeRow := func(_ []byte, size int) error {
		if g.spent > maxSpent {
			complete = false
			return tree.ErrStop
		}

		g.spent += int64(countedRowCost + size)
		return nil
	}

	chargeAndCountRow := func(key, value []byte) error {
		if err := chargeRow(key, len(value)); err != nil {
			return err
		}
		return g.countRow(key, value, sizeOf)
	}

	// Deleted rows take time to step over, so they are charged too.
	err = g.view.ScanWithDeleted(schema.Messages, from, to, chargeAndCountRow, chargeRow, g.file.logCorrupt)
	g.spent += countSeekCost
	return complete, err
}

// countRow counts the stored message in the GroupSize that sizeOf returns for its message group, unless it is purged or
// reserved.
func (g *groupCounter) countRow(key, value []byte, sizeOf func(hash uint64) *GroupSize) error {
	groupAndPriority, id, err := schema.DecodeMessageKey(key)
	if err != nil {
		return g.file.corruptError("message row", err)
	}

	size := sizeOf(groupHashOf(groupAndPriority))

	// The key suffices for counting. Decode the value only to learn the group's name, or to check for a purge.
	mayBePurged := id <= g.PurgedID // a purge never removes a higher ID
	needsName := size.Name == ""
	if needsName || mayBePurged {
		fields, err := g.decodeGroupFields(key, value)
		if err != nil {
			return err
		}
		if fields == nil { // purged, or in no group
			return nil
		}

		if needsName {
			size.Name = fields.GroupName
			size.Limit = fields.GroupLimit
		}
	}

	if !g.Reserved[id] {
		size.Ready++
	}
	return nil
}

// decodeGroupFields returns the optional fields of a stored message, which include its group's name and limit. It
// returns nil if the message is purged or has no such fields.
func (g *groupCounter) decodeGroupFields(key, value []byte) (*queue.Fields, error) {
	row, err := schema.DecodeMessage(key, value)
	if err != nil {
		return nil, g.file.corruptError("message row", err)
	}

	if isPurged(&row, g.PurgedID) {
		return nil, nil
	}
	return row.More, nil
}
