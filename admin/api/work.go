package api

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"qserver/internal/apitypes"
	"qserver/internal/relay"
	"qserver/storage"
)

// The endpoints in this file let producers and workers use queues without a memcached client.

const (
	commitMessages = 1000             // a stream is committed after this many messages
	commitBytes    = 1 << 20          // or once their bodies exceed this size
	maxStream      = 1_000_000        // maximum messages per request
	streamTimeout  = 30 * time.Second // time that a client has to send the next batch
	hundredYears   = 100 * 365 * 24 * time.Hour
)

type newMessage apitypes.NewMessage

// put validates m and converts it into the store's request. The TTL starts at now.
func (m *newMessage) put(now time.Time) (req storage.PutRequest, err error) {
	req = storage.PutRequest{Body: m.Base64, Flags: m.Flags, Priority: storage.DefaultPriority, Trace: []byte(m.Trace)}
	if m.Body != nil {
		req.Body = []byte(*m.Body)
	}
	if m.Dedup != "" {
		req.Dedup = []byte(m.Dedup)
	}

	var delayErr, ttlErr, leaseErr error
	req.Delay, delayErr = duration("delay", m.Delay, 0, hundredYears)
	req.Lease, leaseErr = duration("lease", m.Lease, time.Second, 30*24*time.Hour)
	lifetime, ttlErr := duration("ttl", m.TTL, time.Millisecond, hundredYears)
	if m.Body != nil && m.Base64 != nil {
		return req, badRequest{errors.New("give body or body_base64, not both")}
	}
	if err := cmp.Or(delayErr, ttlErr, leaseErr, m.setNames(&req)); err != nil {
		return req, err
	}

	if m.Priority != nil {
		req.Priority = *m.Priority
	} else {
		req.Unset |= storage.UnsetPriority
	}
	if m.Delay == "" {
		req.Unset |= storage.UnsetDelay
	}
	if m.TTL == "" {
		req.Unset |= storage.UnsetExpire
	} else {
		req.Expire = now.Add(lifetime)
	}
	return req, nil
}

// enqueue stores one JSON message, or an NDJSON stream of them, and responds with {"ids": […]}. A stream is committed
// in batches. If a line fails, the earlier messages stay stored, and the error response lists their IDs.
func enqueue(r *request) error {
	if err := r.of.Check(); err != nil {
		return err
	}

	// Only browsers send this header. Their enqueues are manual, and are the only ones that are audited.
	if r.Header.Get("Sec-Fetch-Site") != "" {
		r.change.Do = "enqueue"
	}

	session := r.store.NewSession()
	defer session.Close()
	messages := newMessageReader(r, session)
	defer messages.release()
	if messages.in.lines && r.h.MaxItemSize > 0 {
		r.w.Header().Set(apitypes.MaxItemSizeHeader, strconv.FormatInt(r.h.MaxItemSize, 10))
	}

	ids := []uint64{}
	var committed, batchCount, batchBytes int
	batchFirstLine := 0
	for {
		m, err := messages.next()
		line := messages.line
		if batchCount == 0 {
			batchFirstLine = line
		}

		if err == nil && len(ids) == maxStream {
			err = badRequest{fmt.Errorf("a request may have at most %d messages: send the rest in another request", maxStream)}
		}
		if err == nil {
			var put storage.PutRequest
			if put, err = m.put(session.Now()); err == nil {
				var id uint64
				if id, err = session.Enqueue([]byte(r.of.Name), put); err == nil || errors.Is(err, storage.ErrKeyExists) {
					err = nil // a taken key gives the ID 0, like a known dedup ID, so that a stream goes on
					ids = append(ids, id)
					batchCount++
					batchBytes += len(put.Body)
				}
			}
		}

		if errors.Is(err, storage.ErrNotStored) {
			err = fmt.Errorf("%w: the queue is paused, or has reached max_items or max_bytes; resume it, raise the limit or try again later", err)
		}
		if errors.Is(err, storage.ErrTooLarge) {
			session.CountTooLarge([]byte(r.of.Name))
			err = badRequest{err}
		}

		// Commit at the end of the input (io.EOF), after an error, when the batch is full, and before a read that may
		// block. If the commit fails, the error is reported for the first line of the batch.
		if err != nil || batchCount == commitMessages || batchBytes > commitBytes || messages.waits() {
			if commitErr := session.Commit(); commitErr != nil {
				err = commitErr
				ids = ids[:committed]
				line = batchFirstLine
			}
			committed = len(ids)
			batchCount = 0
			batchBytes = 0
			controller := http.NewResponseController(r.w)
			controller.SetReadDeadline(time.Now().Add(streamTimeout))
			controller.SetWriteDeadline(time.Now().Add(2 * streamTimeout)) // the response follows the whole stream
		}

		switch {
		case err == io.EOF:
			WriteJSON(r.w, http.StatusOK, apitypes.Enqueued{IDs: ids})
			return nil
		case err != nil && len(ids) == 0:
			return err
		case err != nil:
			failure := fmt.Errorf("line %d: %s; the messages before it are stored", line, text(err.Error()))
			WriteJSON(r.w, statusOf(err), apitypes.Error{Error: failure.Error(), IDs: ids})
			return responded{failure}
		}
	}
}

// maxTaken is the total body size at which a request stops reserving further messages.
const maxTaken = 1 << 20

// reserve reserves up to count messages, optionally waiting for the first, and responds with {"messages": […]}. They
// are redelivered if their lease expires.
func reserve(r *request) error {
	body := apitypes.TakeRequest{Count: 1}
	if err := r.readOptional(maxBodyBytes, &body); err != nil {
		return err
	}
	lease, err := duration("lease", cmp.Or(body.Lease, "1m"), time.Second, 24*time.Hour)
	if err != nil {
		return err
	}
	wait, err := duration("wait", body.Wait, 0, 30*time.Second)
	if err != nil {
		return err
	}
	if body.Count < 1 || body.Count > maxLimit {
		return badRequest{fmt.Errorf("count must be 1 to %d", maxLimit)}
	}

	session := r.store.NewSession()
	defer session.Close()

	// A large body needs a token, which limits memory. Wait for it even if the client has disconnected, because the
	// delivery cannot be aborted.
	session.OnBody = func(int) {
		if !r.holds(r.h.large) {
			r.h.large <- struct{}{}
			r.tokens = append(r.tokens, r.h.large)
		}
	}
	session.SetClient(storage.Client{Address: r.RemoteAddr, User: r.user.Name, Brief: true})
	if err := session.SetName(body.Worker); errors.Is(err, storage.ErrWorkerName) {
		return badRequest{fmt.Errorf("worker: %w", err)}
	} else if err != nil {
		return err
	}

	name := []byte(r.of.Name)
	options := storage.ReserveOptions{Lease: lease}
	deliveries := []storage.Delivery{}
	bodyBytes := 0
	infos := make(map[uint64]storage.Info)
	for len(deliveries) < body.Count && bodyBytes < maxTaken {
		d, ok, err := session.Reserve(name, options)
		if err == nil && !ok && len(deliveries) == 0 && wait > 0 {
			d, ok, err = r.await(session, options, wait)
		}
		if err != nil && len(deliveries) == 0 {
			return err
		}
		if err != nil || !ok { // return the messages reserved so far
			break
		}

		// An error from Info means that the delivery has already ended. The message is then sent without its group and
		// key.
		infos[d.Receipt], _ = session.Info(name, storage.Pick{Receipt: d.Receipt})
		deliveries = append(deliveries, d)
		bodyBytes += len(d.Body)
	}

	if follower, ok := relay.From(r.Context()); ok && len(deliveries) > 0 {
		// The follower that forwarded this request may die before it passes the response on. Until it is known to have
		// survived, an expired lease does not count as an attempt.
		confirm := session.Excuse(deliveries)
		defer follower.IfSurvives(confirm)
	}
	if err := session.Commit(); err != nil {
		return err
	}

	r.resetWriteDeadline(3 * bodyBytes) // each body is sent both as text and as base64
	writeList(r.w, "messages", deliveries, func(d *storage.Delivery) any {
		info := infos[d.Receipt]
		return apitypes.TakenMessage{
			ID:         d.ID,
			Receipt:    d.Receipt,
			Flags:      d.Flags,
			Deliveries: d.Deliveries,
			Group:      text(info.Group),
			GroupLimit: limitText(info.GroupLimit),
			Key:        text(info.Key),
			AgeMS:      d.Age.Milliseconds(),
			LeaseMS:    d.Lease.Milliseconds(),
			Size:       len(d.Body),
			Body:       bodyText(d.Body),
			Base64:     nonNil(d.Body),
		}
	}, "")
	return nil
}

// nonNil makes an empty body encode as "" rather than null in JSON.
func nonNil(body []byte) []byte {
	if body == nil {
		return []byte{}
	}
	return body
}

// await waits up to wait for a message, and returns false if none arrives. If the client disconnects, closing the
// session releases any message that arrived for it.
func (r *request) await(s *storage.Session, o storage.ReserveOptions, wait time.Duration) (storage.Delivery, bool, error) {
	came := make(chan struct{}, 1)
	w := s.Wait([][]byte{[]byte(r.of.Name)}, []storage.ReserveOptions{o}, func() { came <- struct{}{} })
	select {
	case <-came:
	case <-time.After(wait):
	case <-r.Context().Done():
		return storage.Delivery{}, false, r.Context().Err()
	}
	_, d, ok, err := w.Take()
	return d, ok, err
}
