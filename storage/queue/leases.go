package queue

import "time"

// leaseTable orders the reservations that have a lease, and counts the others. Its times are those of Index.leaseNow.
type leaseTable struct {
	byDeadline sortedSet[*Reservation]
	unleased   int64 // reservations that live with a session
	log        leaseLog
}

func newLeaseTable() leaseTable {
	return leaseTable{byDeadline: newSortedSet(lessLease)}
}

func lessLease(a, b *Reservation) bool {
	if a.deadline != b.deadline {
		return a.deadline < b.deadline
	}
	return a.Receipt < b.Receipt
}

// add gives r, which has none, a lease of d from now on; 0: it lives with its holder.
func (t *leaseTable) add(r *Reservation, d, now time.Duration) {
	if d <= 0 {
		t.unleased++
	} else {
		r.deadline = now + d
		t.byDeadline.Set(r)
	}
	t.log.note(r)
}

// remove takes r's lease away; it does not count it as living with a session.
func (t *leaseTable) remove(r *Reservation) {
	if r.deadline == 0 {
		t.unleased--
		return
	}
	t.byDeadline.Delete(r)
	r.deadline = 0
}

// dropDeadline keeps the leased reservation r from expiring, without logging that.
func (t *leaseTable) dropDeadline(r *Reservation) {
	t.byDeadline.Delete(r)
	r.deadline = 0
	t.unleased++
}
