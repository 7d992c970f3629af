package queue

import "slices"

// tagTable finds reservations by tag. Every worker of a queue may use the same tag, so each list is sorted by receipt.
type tagTable map[tagKey][]*Reservation

type tagKey struct {
	queue *Queue
	tag   string
}

// find returns h's own reservation with this tag, or else another holder's if it is the only one in q with that tag.
// Otherwise it returns nil.
func (t tagTable) find(h *Holder, q *Queue, tag []byte) *Reservation {
	candidates := t[tagKey{q, string(tag)}]
	if len(candidates) == 1 {
		return candidates[0]
	}
	own := h.listFor(q)
	if own == nil {
		return nil
	}

	// A match is both among the candidates and in h's own list, so scan the shorter of the two.
	if len(own.items) < len(candidates) {
		candidates = own.items
	}
	for _, r := range candidates {
		if r.holder == h && !r.ended && r.Tag == string(tag) {
			return r
		}
	}
	return nil
}

func (t tagTable) add(r *Reservation) {
	key := tagKey{r.Msg.queue, r.Tag}
	all := t[key]
	i, _ := findReceipt(all, r.Receipt)
	t[key] = slices.Insert(all, i, r)
}

func (t tagTable) remove(r *Reservation) {
	key := tagKey{r.Msg.queue, r.Tag}
	all := t[key]
	switch i, found := findReceipt(all, r.Receipt); {
	case !found:
	case len(all) == 1:
		delete(t, key)
	default:
		t[key] = deleteAt(all, i)
	}
}
