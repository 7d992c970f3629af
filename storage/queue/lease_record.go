package queue

import "fmt"

// Lease is a lease as the log and the tree store it.
//
// Clock and Deadline are milliseconds on the lease clock. That clock runs only on a master, which resumes it from the
// last logged value. It never runs ahead of real time, so neither downtime nor a wrong wall clock can shorten a lease.
type Lease struct {
	ID         uint64 // of the message; the fields up to Due locate its row
	Queue, Pri uint32
	Position   uint64 // encoded last, and only if it is not 0
	GroupHash  uint64 // encoded together with Pri: see OrderOf
	Due        int64

	Receipt  uint64
	Earlier  uint32 // deliveries that failed before this one
	Clock    int64  // when the record was written
	Deadline int64
	Taken    int64 // Unix ms, for display
	Tag      string
	Client   Client
}

// AppendLease appends the encoding of l, without its ID.
func AppendLease(b []byte, l *Lease) []byte {
	b = appendUvarints(b, uint64(l.Queue), OrderOf(l.GroupHash, l.Pri), uint64(l.Due), l.Receipt, uint64(l.Earlier))
	b = appendUvarints(b, uint64(l.Clock), uint64(l.Deadline), uint64(l.Taken))
	for _, s := range [...]string{l.Tag, l.Client.Address, l.Client.User, l.Client.Name} {
		b = appendBytes(b, []byte(s))
	}
	if l.Position != 0 {
		b = appendUvarints(b, l.Position)
	}
	return b
}

// DecodeLease decodes the lease on message id. The result does not refer to b.
func DecodeLease(id uint64, b []byte) (*Lease, error) {
	d := decoder{buf: b}
	lease := &Lease{ID: id}
	lease.Queue = d.u32()
	lease.GroupHash, lease.Pri = d.groupAndPriority()
	lease.Due = d.time()
	lease.Receipt = d.u64()
	lease.Earlier = d.u32() // the number of earlier attempts
	lease.Clock = d.time()  // when the record was written, on the same clock as Deadline
	lease.Deadline = d.time()
	lease.Taken = d.time() // when the message was reserved
	lease.Tag = string(d.bytes())
	lease.Client.Address = string(d.bytes())
	lease.Client.User = string(d.bytes())
	lease.Client.Name = string(d.bytes())

	// The position is optional and never encoded as 0, so a zero byte counts as trailing data.
	if len(d.buf) != 0 && d.buf[0] != 0 {
		lease.Position = d.u64()
	}

	if len(d.buf) != 0 {
		d.fail(fmt.Errorf("%d trailing bytes", len(d.buf)))
	}
	if d.err != nil {
		return nil, fmt.Errorf("lease on message %d: %w", id, d.err)
	}
	return lease, nil
}

// OfLease reports whether records of this kind change only leases.
func (k Kind) OfLease() bool { return k == KindLease || k == KindLeaseEnd || k == KindLeaseClock }

// EndsLease reports whether a record of this kind ends the logged lease on its message, if there is one.
func (k Kind) EndsLease() bool {
	switch k {
	case KindLeaseEnd, KindRemove, KindRelease, KindReplace, KindBury, KindRedrive:
		return true
	}
	return false
}
