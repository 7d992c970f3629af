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

// FindIn reads the message id of queue num, with its body truncated to cut bytes. lane indicates whether it is stored as
// ready, delayed or dead, and ok is false if no such intact message is found. Most ready messages are not indexed by
// ID, and are searched for only among the groups and priorities that `in` covers. It needs no lock.
func (f *File) FindIn(num uint32, id uint64, cut int, in Orders) (row queue.Row, lane queue.TreeLane, ok bool, err error) {
	readyRange := LaneRange{
		Queue: num,
		From:  Place{Order: in.From},
		Until: in.Until,
		IDs:   map[uint64]bool{id: true},
		Rows:  1,
		Bytes: math.MaxInt64,
		Cut:   cut,
	}

	// The search needs a seek for each priority of each message group, so it uses many short transactions. Each
	// consults the index by ID first, since the message may have been delayed or buried meanwhile.
	for {
		var found Found
		err := f.View(func(v *tree.View) (err error) {
			found, lane, err = f.searchByID(v, id, readyRange)
			return err
		})
		if err != nil {
			return row, lane, false, f.skipCorrupt(err)
		}
		if len(found.Rows) > 0 {
			return found.Rows[0], lane, true, nil
		}
		if found.Done {
			return row, lane, false, nil
		}

		readyRange.From = found.Next
		f.DropPages()
	}
}

// searchByID looks for the message id, and also returns whether it is stored as ready, delayed or dead. It first tries
// the place that the index by ID has for it. Most ready messages are not in that index, so it then searches readyRange,
// which may stop at a limit before Found.Done is set.
func (f *File) searchByID(v *tree.View, id uint64, readyRange LaneRange) (Found, queue.TreeLane, error) {
	key, err := f.keyByID(v, readyRange.Queue, id)
	if err != nil {
		return Found{}, queue.LaneReady, err
	}

	order, _, err := schema.DecodeMessageKey(key)
	indexed := err == nil // otherwise key is nil
	if indexed {
		exactRange := readyRange
		exactRange.Lane = schema.LaneOf(key)
		exactRange.From = Place{order, schema.PlaceInOrder(key)}
		exactRange.Until = order
		found, err := f.search(v, exactRange)
		if err != nil || len(found.Rows) > 0 {
			return found, exactRange.Lane, err
		}
	}

	found, err := f.search(v, readyRange)
	return found, queue.LaneReady, err
}

// idSeeker returns the first place, not before at, where a wanted message may be stored. ok is false if there is
// none.
type idSeeker func(at Place) (next Place, ok bool)

// newIDSeeker lets a search skip ahead to the messages in r.IDs. The function that it returns gives the first place, not
// before at, where one of them may be stored, or false if there is none.
//
// The table IDs has exact places, but lacks most ready messages. Those are sorted by ID within each priority, so the
// search must try each priority.
func (f *File) newIDSeeker(v *tree.View, r *LaneRange) (idSeeker, error) {
	ids := slices.Sorted(maps.Keys(r.IDs))
	exactPlaces, err := f.indexedPlaces(v, r, ids)
	if err != nil {
		return nil, err
	}

	return func(at Place) (Place, bool) {
		guess, hasGuess := nextUnindexedPlace(r.Lane, ids, at)

		// Return the guess or the next exact place, whichever comes first.
		i, _ := slices.BinarySearchFunc(exactPlaces, at, comparePlaces)
		if i == len(exactPlaces) {
			return guess, hasGuess
		}
		if hasGuess && comparePlaces(guess, exactPlaces[i]) <= 0 {
			return guess, true
		}
		return exactPlaces[i], true
	}, nil
}

// nextUnindexedPlace returns the first place, not before at, that one of the sorted ids may have without a row in the
// table IDs, which only ready messages can lack.
func nextUnindexedPlace(lane queue.TreeLane, ids []uint64, at Place) (next Place, ok bool) {
	if lane != queue.LaneReady || len(ids) == 0 {
		return Place{}, false
	}

	// Try the next wanted ID at this priority, or else the lowest one at the next priority.
	if i, _ := slices.BinarySearch(ids, at.ID); i < len(ids) {
		return Place{at.Order, ids[i]}, true
	}
	return Place{at.Order + 1, ids[0]}, true
}

// indexedPlaces returns the sorted places that the table IDs has for these messages in the queue and lane of r.
func (f *File) indexedPlaces(v *tree.View, r *LaneRange, ids []uint64) ([]Place, error) {
	var places []Place
	for _, id := range ids {
		key, err := f.keyByID(v, r.Queue, id)
		if err != nil {
			return nil, err
		}
		if order, _, err := schema.DecodeMessageKey(key); err == nil && schema.LaneOf(key) == r.Lane {
			places = append(places, Place{order, schema.PlaceInOrder(key)})
		}
	}

	slices.SortFunc(places, comparePlaces)
	return places, nil
}

func comparePlaces(a, b Place) int {
	return cmp.Or(cmp.Compare(a.Order, b.Order), cmp.Compare(a.ID, b.ID))
}

// keyByID looks up a message in the table IDs, and returns its key in Messages, or nil if it has no intact row
// there.
func (f *File) keyByID(v *tree.View, q uint32, id uint64) ([]byte, error) {
	key := schema.IDKey(q, id)
	value, found, err := v.Get(schema.IDs, key)
	if err != nil || !found {
		return nil, f.skipCorrupt(err)
	}
	message, err := schema.DecodeID(key, value)
	if err != nil {
		return nil, f.corruptError("id row", err)
	}
	return message, nil
}
