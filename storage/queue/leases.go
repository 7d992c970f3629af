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

// lessLease orders reservations by the deadline of their lease, and breaks ties by receipt.
func lessLease(a, b *Reservation) bool {
	if a.deadline != b.deadline {
		return a.deadline < b.deadline
	}
	return a.Receipt < b.Receipt
}

// add registers a reservation with a lease that expires at now+duration, or as unleased if duration is not positive.
// The reservation must not be in the table yet.
func (t *leaseTable) add(reservation *Reservation, duration, now time.Duration) {
	if duration <= 0 {
		t.unleased++
	} else {
		reservation.deadline = now + duration
		t.byDeadline.Set(reservation)
	}

	t.log.scheduleRecord(reservation)
}

// remove unregisters reservation, whether or not it has a lease, and clears its deadline.
func (t *leaseTable) remove(reservation *Reservation) {
	if reservation.deadline == 0 {
		t.unleased--
		return
	}

	t.byDeadline.Delete(reservation)
	reservation.deadline = 0
}

// dropDeadline keeps a leased reservation from expiring, without logging that.
func (t *leaseTable) dropDeadline(reservation *Reservation) {
	t.byDeadline.Delete(reservation)
	reservation.deadline = 0
	t.unleased++
}
