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

// AppendLease appends the encoding of lease to buf, without its ID: numbers as varints, then strings with their length
// in front, and last the position if there is one.
func AppendLease(buf []byte, lease *Lease) []byte {
	order := OrderOf(lease.GroupHash, lease.Pri)
	buf = appendUvarints(buf, uint64(lease.Queue), order, uint64(lease.Due), lease.Receipt, uint64(lease.Earlier))
	buf = appendUvarints(buf, uint64(lease.Clock), uint64(lease.Deadline), uint64(lease.Taken))

	for _, text := range [...]string{lease.Tag, lease.Client.Address, lease.Client.User, lease.Client.Name} {
		buf = appendBytes(buf, []byte(text))
	}

	if lease.Position != 0 {
		buf = appendUvarints(buf, lease.Position)
	}
	return buf
}

// DecodeLease decodes the lease on message id. The result does not refer to buf.
func DecodeLease(id uint64, buf []byte) (*Lease, error) {
	dec := decoder{buf: buf}

	lease := &Lease{ID: id}
	lease.Queue = dec.u32()
	lease.GroupHash, lease.Pri = dec.groupAndPriority()
	lease.Due = dec.time()
	lease.Receipt = dec.u64()
	lease.Earlier = dec.u32() // the number of earlier attempts
	lease.Clock = dec.time()  // when the record was written, on the same clock as Deadline
	lease.Deadline = dec.time()
	lease.Taken = dec.time() // when the message was reserved

	lease.Tag = string(dec.bytes())
	lease.Client.Address = string(dec.bytes())
	lease.Client.User = string(dec.bytes())
	lease.Client.Name = string(dec.bytes())

	// The position is optional and never encoded as 0, so a zero byte counts as trailing data.
	if len(dec.buf) != 0 && dec.buf[0] != 0 {
		lease.Position = dec.u64()
	}

	if len(dec.buf) != 0 {
		dec.fail(fmt.Errorf("%d trailing bytes", len(dec.buf)))
	}
	if dec.err != nil {
		return nil, fmt.Errorf("lease on message %d: %w", id, dec.err)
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
