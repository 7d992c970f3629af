package checkpoint

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// Orders is a part of a ready lane: the orders from From to Until, inclusive.
type Orders struct{ From, Until uint64 }

// AllOrders is a whole lane.
var AllOrders = Orders{0, math.MaxUint64}

// Find looks up a message by its ID, and returns it with at most maxBodyBytes of its body. lane indicates whether it
// is stored as ready, delayed or dead, and ok is false if no such intact message is found. It needs no lock.
//
// Delayed and dead messages are indexed by ID, but most ready ones must be searched for. They are sorted by message
// group and priority, and readyRange limits the search to a range of those (see queue.OrderOf).
func (f *File) Find(
	queueNum uint32, id uint64, maxBodyBytes int, readyRange Orders,
) (row queue.Row, lane queue.TreeLane, ok bool, err error) {
	query := LaneRange{
		Queue: queueNum,
		From:  SortKey{Order: readyRange.From},
		Until: readyRange.Until,
		IDs:   map[uint64]bool{id: true},
		Rows:  1,
		Bytes: math.MaxInt64,
		Cut:   maxBodyBytes, // truncates the body
	}

	// The search needs a seek for each priority of each message group, so it uses many short transactions. Each
	// consults the index by ID first, since the message may have been delayed or buried meanwhile.
	for {
		var found Found
		err := f.View(func(view *tree.View) (err error) {
			found, lane, err = f.searchByID(view, id, query)
			return err
		})
		if err != nil {
			return row, lane, false, f.ignoreCorruption(err)
		}

		if len(found.Rows) > 0 {
			return found.Rows[0], lane, true, nil
		}
		if found.Done {
			return row, lane, false, nil
		}

		query.From = found.Next
		f.DropPages() // keeps the memory-mapped file from filling resident memory
	}
}

// searchByID looks up a message, and also returns whether it is stored as ready, delayed or dead. It first tries the
// key that the ID index has for it. Most ready messages are not in that index, so it then searches readyRange. If that
// search stops at a limit, Found.Done is false.
func (f *File) searchByID(view *tree.View, id uint64, readyRange LaneRange) (Found, queue.TreeLane, error) {
	key, err := f.keyByID(view, readyRange.Queue, id)
	if err != nil {
		return Found{}, queue.LaneReady, err
	}

	if key != nil {
		exactRange := rangeAtKey(readyRange, key)
		found, err := f.search(view, exactRange)
		if err != nil || len(found.Rows) > 0 {
			return found, exactRange.Lane, err
		}
	}

	found, err := f.search(view, readyRange)
	return found, queue.LaneReady, err
}

// rangeAtKey returns a copy of query that starts at a valid message key, and ends with that key's SortKey.Order.
func rangeAtKey(query LaneRange, key []byte) LaneRange {
	query.Lane = schema.LaneOf(key)
	query.From = sortKeyOf(key)
	query.Until = query.From.Order
	return query
}

// idSeeker returns the first place, not before at, where a wanted message may be stored. ok is false if there is
// none.
type idSeeker func(at SortKey) (next SortKey, ok bool)

// newIDSeeker returns a function that tells a search for the messages in query.IDs where to look next. That function
// takes the sort key that the search has reached. It returns the next one worth reading, or false if none is
// left.
//
// The tree has an index from ID to sort key, but it omits most ready messages. Those are sorted by priority and then by
// ID, so the search probes each priority in turn. For example, a search for ID 7 that has reached (priority 1, ID 9)
// is past the only spot for it in priority 1, and continues at (priority 2, ID 7).
func (f *File) newIDSeeker(view *tree.View, query *LaneRange) (idSeeker, error) {
	ids := slices.Sorted(maps.Keys(query.IDs))
	indexed, err := f.indexedSortKeys(view, query, ids)
	if err != nil {
		return nil, err
	}

	return func(from SortKey) (SortKey, bool) {
		probe, hasProbe := nextUnindexedSortKey(query.Lane, ids, from)

		// Return the probe or the next sort key from the index, whichever is lower.
		i, _ := slices.BinarySearchFunc(indexed, from, compareSortKeys)
		if i == len(indexed) {
			return probe, hasProbe
		}
		if hasProbe && compareSortKeys(probe, indexed[i]) <= 0 {
			return probe, true
		}
		return indexed[i], true
	}, nil
}

// nextUnindexedSortKey returns the next (priority, ID) to probe in a search for sortedIDs, starting at from. Only ready
// messages need probing, because they may be missing from the ID index. ok is false if there is nothing to probe.
func nextUnindexedSortKey(lane queue.TreeLane, sortedIDs []uint64, from SortKey) (next SortKey, ok bool) {
	if lane != queue.LaneReady || len(sortedIDs) == 0 {
		return SortKey{}, false
	}

	priority := from.Order // includes the message group, if any

	// Try the next wanted ID at this priority, or else the lowest one at the next priority.
	if i, _ := slices.BinarySearch(sortedIDs, from.ID); i < len(sortedIDs) {
		return SortKey{Order: priority, ID: sortedIDs[i]}, true
	}
	return SortKey{Order: priority + 1, ID: sortedIDs[0]}, true
}

// indexedSortKeys looks up each message in the ID index, and returns their sort keys in ascending order. It omits those
// that are not indexed, or not in the state that query.Lane selects (ready, delayed or dead).
func (f *File) indexedSortKeys(view *tree.View, query *LaneRange, ids []uint64) ([]SortKey, error) {
	var sortKeys []SortKey
	for _, id := range ids {
		key, err := f.keyByID(view, query.Queue, id)
		if err != nil {
			return nil, err
		}

		if key != nil && schema.LaneOf(key) == query.Lane {
			sortKeys = append(sortKeys, sortKeyOf(key))
		}
	}

	slices.SortFunc(sortKeys, compareSortKeys)
	return sortKeys, nil
}

// compareSortKeys orders two messages of one lane as the tree does: by Order, and then by ID.
func compareSortKeys(a, b SortKey) int {
	if a.Order != b.Order {
		return cmp.Compare(a.Order, b.Order)
	}
	return cmp.Compare(a.ID, b.ID)
}

// keyByID looks up a message in the table IDs, and returns its key in Messages, or nil if it has no intact row
// there.
func (f *File) keyByID(view *tree.View, queueNum uint32, id uint64) ([]byte, error) {
	indexKey := schema.IDKey(queueNum, id)
	value, found, err := view.Get(schema.IDs, indexKey)
	if err != nil {
		return nil, f.ignoreCorruption(err)
	}
	if !found {
		return nil, nil
	}

	messageKey, err := schema.DecodeID(indexKey, value)
	if err != nil {
		return nil, f.corruptError("id row", err)
	}
	return messageKey, nil
}
