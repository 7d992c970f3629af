package queue

import "slices"

// tagTable finds reservations by tag. Every worker of a queue may use the same tag, so each list is sorted by receipt.
type tagTable map[tagKey][]*Reservation

type tagKey struct {
	queue *Queue
	tag   string
}

// find returns the reservation in q that a client means by tag, or nil if there is none. Several workers may use the
// same tag, so holder's own reservation comes first. Another holder's is returned only if no other reservation in q has
// that tag.
func (t tagTable) find(holder *Holder, q *Queue, tag []byte) *Reservation {
	candidates := t[tagKey{queue: q, tag: string(tag)}]
	if len(candidates) == 1 {
		return candidates[0]
	}

	own := holder.listFor(q)
	if own == nil {
		return nil
	}

	// A match is both among the candidates and in holder's own list, so scan the shorter of the two.
	if len(own.items) < len(candidates) {
		candidates = own.items
	}

	for _, reservation := range candidates {
		stillHeld := reservation.holder == holder && !reservation.ended
		if stillHeld && reservation.Tag == string(tag) {
			return reservation
		}
	}
	return nil
}

// add lists a reservation under its queue and tag, keeping that list sorted by receipt.
func (t tagTable) add(reservation *Reservation) {
	key := tagKey{queue: reservation.Msg.queue, tag: reservation.Tag}
	sameTag := t[key]
	i, _ := findReceipt(sameTag, reservation.Receipt)
	t[key] = slices.Insert(sameTag, i, reservation)
}

// remove takes a reservation out of the table, if it is listed.
func (t tagTable) remove(reservation *Reservation) {
	key := tagKey{queue: reservation.Msg.queue, tag: reservation.Tag}
	sameTag := t[key]
	i, found := findReceipt(sameTag, reservation.Receipt)
	if !found {
		return
	}

	if len(sameTag) == 1 {
		delete(t, key)
	} else {
		t[key] = deleteAt(sameTag, i)
	}
}
