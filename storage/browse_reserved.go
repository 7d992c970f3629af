package storage

import (
	"errors"
	"math"

	"qserver/internal/bulk"
	"qserver/storage/checkpoint"
	"qserver/storage/queue"
)

// reservedMessage is a copy of a reserved message, taken under the index lock for use without it.
type reservedMessage struct {
	row    queue.Row
	holder WorkerInfo
	msg    *queue.Message
	src    bodySource
}

// copyReservedLocked copies a reserved message and the details of its worker, for use after the index is unlocked.
func (s *Store) copyReservedLocked(reservation *queue.Reservation) reservedMessage {
	msg := reservation.Msg
	reserved := reservedMessage{row: msg.Row(), msg: msg, src: s.loader.bodySourceLocked(msg)}

	reserved.holder = WorkerInfo{
		Client:  reservation.Client(),
		Since:   s.ix.Since(reservation),
		Lease:   s.ix.LeaseLeft(reservation),
		Receipt: reservation.Receipt,
	}
	reserved.row.Deliveries = reservation.Earlier() // excludes the current delivery
	return reserved
}

// loadBody reads the message's body if it is not in memory, and truncates it to the given number of bytes. ok is false
// after an error, or if the message was removed meanwhile. A corrupt body is left nil. No delivery depends on the read,
// so its failure does not stop the queue. The index must not be locked.
func (h *reservedMessage) loadBody(bodyLoader *loader, maxBytes int) (ok bool, err error) {
	if h.row.Body == nil && maxBytes > 0 {
		var delivery Delivery
		ignoreBlocking := func() {}
		loaded, err := bodyLoader.loadBodyOr(bodyLoader.noteFailedRead, &delivery, h.msg, h.src, ignoreBlocking)
		if !loaded && !errors.Is(err, ErrCorrupt) {
			return false, err
		}
		h.row.Body = delivery.Body
	}

	h.truncateBody(maxBytes)
	return true, nil
}

// truncateBody shortens the body to maxBytes. It copies that part, so that it does not keep the whole body in memory.
func (h *reservedMessage) truncateBody(maxBytes int) {
	if len(h.row.Body) > maxBytes {
		h.row.Body = bulk.Append([]byte{}, h.row.Body[:maxBytes])
	}
}

// message converts the copy to the Message that listings show, including the worker that holds it.
func (h *reservedMessage) message() Message {
	msg := messageOf(Reserved, &h.row)
	msg.ReservedBy = &h.holder
	return msg
}

// reservedQuery selects the reserved messages that searchReserved returns.
type reservedQuery struct {
	firstReceipt, lastReceipt uint64 // both are included

	ids        map[uint64]bool           // filter by ID; nil: all
	match      func(row *queue.Row) bool // additional filter; nil: all
	loadBodies bool                      // load the bodies, for match or for the caller

	maxMessages int // limit on the messages returned
	maxBytes    int // approximate limit on their body bytes
	maxBody     int // bodies are returned up to this length

	maxSearched int64
}

// reservedResult is what searchReserved has found.
type reservedResult struct {
	messages      []reservedMessage
	searched      int64
	bytesSearched int64  // bytes
	bytesReturned int    // in the bodies of messages
	next          uint64 // where the following search begins; 0: there are no more
}

// reservedBatch is how many reservations are copied under one lock.
const reservedBatch = 250

// bodyCost is the overhead of finding one body, as the approximate number of bytes that could be searched in that time.
const bodyCost = 4 << 10

// searchReserved returns the reserved messages that query selects, oldest reservation first. It stops at the limits of
// query, possibly before it has found any; continue at found.next. It locks the index for one batch at a time.
func (s *Store) searchReserved(name []byte, query reservedQuery) (found reservedResult, err error) {
	buf := make([]reservedMessage, 0, reservedBatch+1) // the extra entry shows whether another batch follows
	for {
		batch, err := s.appendReserved(buf, name, &query)
		if err != nil {
			return found, err
		}

		batch, nextReceipt := cutReservedBatch(batch)
		for i := range batch {
			if found.reachedLimit(&query) {
				found.next = batch[i].holder.Receipt
				return found, nil
			}
			if err := found.addIfMatches(&batch[i], &query, s.loader); err != nil {
				return found, err
			}
		}

		if nextReceipt == 0 {
			return found, nil
		}
		query.firstReceipt = nextReceipt
	}
}

// cutReservedBatch limits copies to reservedBatch entries. It also returns the receipt of the next entry, or 0: a batch
// that starts at an existing receipt is quick to find.
func cutReservedBatch(copies []reservedMessage) (batch []reservedMessage, nextReceipt uint64) {
	if len(copies) <= reservedBatch {
		return copies, 0
	}
	return copies[:reservedBatch], copies[reservedBatch].holder.Receipt
}

// reachedLimit reports whether the search has found or examined as much as query allows.
func (found *reservedResult) reachedLimit(query *reservedQuery) bool {
	pageFull := len(found.messages) >= query.maxMessages || found.bytesReturned >= query.maxBytes
	budgetSpent := found.searched >= query.maxSearched || found.bytesSearched >= checkpoint.SearchBytes
	return pageFull || budgetSpent
}

// addIfMatches counts reserved as searched, and adds it to the result if query matches it.
func (found *reservedResult) addIfMatches(reserved *reservedMessage, query *reservedQuery, bodyLoader *loader) error {
	found.searched++
	if query.loadBodies {
		if loaded, err := reserved.loadBody(bodyLoader, math.MaxInt); !loaded {
			return err
		}
		found.bytesSearched += bodyCost
	}
	found.bytesSearched += int64(len(reserved.row.Body))

	if query.match != nil && !query.match(&reserved.row) {
		return nil
	}

	reserved.truncateBody(query.maxBody)
	found.bytesReturned += len(reserved.row.Body)
	found.messages = append(found.messages, *reserved)
	return nil
}

// appendReserved appends copies of the queue's reservations to dst, in the order of their receipts, until dst is at its
// capacity. It takes those from query.firstReceipt to query.lastReceipt and, if query.ids is set, only those of these
// messages. It takes the index lock.
func (s *Store) appendReserved(dst []reservedMessage, name []byte, query *reservedQuery) ([]reservedMessage, error) {
	s.lockIndex()
	defer s.unlockIndex()

	q := s.existingQueueLocked(name)
	if q == nil {
		return nil, ErrNotFound
	}

	add := func(reservation *queue.Reservation) (more bool) {
		if reservation.Receipt > query.lastReceipt {
			return false
		}
		dst = append(dst, s.copyReservedLocked(reservation))
		return len(dst) < cap(dst)
	}

	// Without IDs, the index calls add for each reservation from the first receipt on.
	if query.ids == nil {
		s.ix.Reservations(q, query.firstReceipt, add)
		return dst, nil
	}

	withWantedIDs := s.ix.ReservationsOf(q, query.ids)
	for _, reservation := range withWantedIDs {
		if reservation.Receipt < query.firstReceipt {
			continue
		}
		if more := add(reservation); !more {
			break
		}
	}
	return dst, nil
}

// listReserved fills page with up to limit selected reservations, starting at the receipt from. It returns the receipt
// at which the next page starts, or 0 after the last page.
func (s *Store) listReserved(page *MessagePage, sel *selection, from uint64, limit int) (next uint64, err error) {
	query := sel.reservedQuery(from, limit)
	query.loadBodies = true
	query.maxBytes = pageBytes
	query.maxBody = shownBytes

	found, err := s.searchReserved([]byte(sel.queue), query)
	for i := range found.messages {
		page.Messages = append(page.Messages, found.messages[i].message())
	}

	page.Searched = found.searched
	return found.next, err
}
