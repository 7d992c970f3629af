package queue

import "time"

// leaseTable orders the reservations that have a lease, and counts the others. Its times are those of Index.leaseNow.
type leaseTable struct {
	byDeadline sortedSet[*Reservation]
	unleased   int64 // reservations that end when their session closes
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

// add registers r with a lease that expires at now+d, or as unleased if d is not positive. r must not be in the table.
func (t *leaseTable) add(r *Reservation, d, now time.Duration) {
	if d <= 0 {
		t.unleased++
	} else {
		r.deadline = now + d
		t.byDeadline.Set(r)
	}
	t.log.scheduleRecord(r)
}

// remove unregisters r, whether or not it has a lease, and clears its deadline.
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
