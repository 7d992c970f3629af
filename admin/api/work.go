package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"qserver/internal/apitypes"
	"qserver/internal/hangup"
	"qserver/internal/httpjson"
	"qserver/internal/relay"
	"qserver/storage"
)

// The endpoints in this file let producers and workers use queues without a memcached client.

const (
	commitMessages    = 1000             // a stream is committed after this many messages
	commitBytes       = 1 << 20          // or once their bodies exceed this size
	maxStreamMessages = 1_000_000        // maximum messages per request
	streamTimeout     = 30 * time.Second // time that a client has to send the next batch
	hundredYears      = 100 * 365 * 24 * time.Hour
)

// A missing body is usually a producer's mistake, such as an undefined variable.
var errNoBody = errors.New(`the message has no body: give body or body_base64, or "body": "" for an empty job`)

type newMessage apitypes.NewMessage

// toPutRequest validates m and converts it into the store's request. The TTL starts at now.
func (m *newMessage) toPutRequest(now time.Time) (req storage.PutRequest, err error) {
	if m.Body != nil && m.Base64 != nil {
		return req, badRequest{errors.New("give body or body_base64, not both")}
	}

	req = storage.PutRequest{Body: m.Base64, Flags: m.Flags, Priority: storage.DefaultPriority, Trace: []byte(m.Trace)}
	if m.Body != nil {
		req.Body = []byte(*m.Body)
	}
	if m.Dedup != "" {
		req.Dedup = []byte(m.Dedup)
	}

	req.Delay, err = parseDurationField("delay", m.Delay, 0, hundredYears)
	if err != nil {
		return req, err
	}
	lifetime, err := parseDurationField("ttl", m.TTL, time.Millisecond, hundredYears)
	if err != nil {
		return req, err
	}
	const maxLease = 30 * 24 * time.Hour
	req.Lease, err = parseDurationField("lease", m.Lease, time.Second, maxLease)
	if err != nil {
		return req, err
	}

	if err := m.checkBatchFields(); err != nil {
		return req, err
	}
	if err := m.copyGroupAndKey(&req); err != nil {
		return req, err
	}

	if m.Priority != nil {
		req.Priority = *m.Priority
	}
	if m.TTL != "" {
		req.Expire = now.Add(lifetime)
		req.DeleteAtExpiry = true
	}
	req.Unset = m.unsetFields()

	if m.Imported != nil {
		err = m.copyImported(&req, now)
	}
	if err == nil && m.Body == nil && m.Base64 == nil {
		err = badRequest{errNoBody}
	}
	return req, err
}

// unsetFields returns the fields that m leaves out, for which the store applies the queue's defaults.
func (m *newMessage) unsetFields() (unset storage.Unset) {
	if m.Priority == nil {
		unset |= storage.UnsetPriority
	}
	if m.Delay == "" {
		unset |= storage.UnsetDelay
	}
	if m.TTL == "" {
		unset |= storage.UnsetExpire
	}

	return unset
}

// enqueue stores one JSON message, or an NDJSON stream of them, and responds with {"ids": […]}. A stream is committed
// in batches. If a line fails, the earlier messages stay stored, and the error response lists their IDs.
func enqueue(r *request) error {
	if err := r.scope.Check(); err != nil {
		return err
	}

	// Only browsers send this header. Their enqueues are manual, so they are audited.
	if r.Header.Get("Sec-Fetch-Site") != "" {
		r.auditEntry.Do = "enqueue"
	}

	session := r.store.NewSession()
	defer session.Close()

	messages := newMessageReader(r, session)
	defer messages.releaseBodyMemory()

	// Tell the sender of a stream how large a message may be.
	if messages.in.byLine && r.handler.MaxItemSize > 0 {
		r.w.Header().Set(apitypes.MaxItemSizeHeader, strconv.FormatInt(r.handler.MaxItemSize, 10))
	}

	ids, line, err := r.storeMessages(session, messages)
	if err != nil {
		if len(ids) == 0 {
			return err
		}
		return r.writePartialEnqueue(ids, line, r.explainRevocation(err))
	}

	httpjson.Write(r.w, http.StatusOK, apitypes.Enqueued{IDs: ids})
	return nil
}

// writePartialEnqueue responds that a stream failed at line after ids were stored, and returns the error to audit.
func (r *request) writePartialEnqueue(ids []uint64, line int, err error) error {
	reason := validUTF8(err.Error())
	failure := fmt.Errorf("line %d: %s; the messages before it are stored", line, reason)

	response := errorToJSON(r.Method, err)
	response.Error = failure.Error()
	response.IDs = ids
	if response.Applied == apitypes.AppliedNo { // otherwise, later lines may be stored too
		response.Applied = apitypes.AppliedPartly
	}

	httpjson.Write(r.w, statusOf(err), response)
	return alreadyResponded{failure}
}

// storeMessages enqueues all messages, commits them in batches, and returns their IDs. After an error, it returns the
// IDs that are committed and the line that failed. For a failed commit, that is the first line of the batch.
func (r *request) storeMessages(
	session *storage.Session, messages *messageReader,
) (committed []uint64, failedLine int, err error) {
	committed = []uint64{}
	for {
		// Like append, enqueueBatch returns the given IDs followed by the new ones.
		committedPlusBatch, firstLine, batchErr := r.enqueueBatch(session, messages, committed)
		if errors.Is(batchErr, storage.ErrTooLarge) {
			session.CountTooLarge([]byte(r.scope.Name))
		}

		// The messages before an error are committed too.
		commitErr := session.Commit()
		r.extendStreamDeadlines()
		if commitErr != nil {
			return committed, firstLine, commitErr
		}
		committed = committedPlusBatch

		if batchErr == io.EOF {
			return committed, 0, nil
		}
		if batchErr != nil {
			return committed, messages.line, explainEnqueueError(batchErr)
		}
	}
}

// enqueueBatch enqueues messages without committing them, until the batch is full or the next read may block. It
// returns earlierIDs with the new IDs appended, and the line of the batch's first message. Both are valid even with an
// error, which is io.EOF at the end of the input.
func (r *request) enqueueBatch(
	session *storage.Session, messages *messageReader, earlierIDs []uint64,
) (ids []uint64, firstLine int, err error) {
	ids = earlierIDs
	var count, bodyBytes int

	for {
		msg, err := messages.next()
		if count == 0 {
			firstLine = messages.line
		}
		if err != nil {
			return ids, firstLine, err
		}
		if len(ids) == maxStreamMessages {
			tooMany := fmt.Errorf("a request may have at most %d messages: send the rest in another request",
				maxStreamMessages)
			return ids, firstLine, badRequest{tooMany}
		}

		id, size, err := r.enqueueMessage(session, msg)
		if err != nil {
			return ids, firstLine, err
		}

		ids = append(ids, id)
		count++
		bodyBytes += size

		isFull := count == commitMessages || bodyBytes > commitBytes
		if isFull || messages.mayBlock() {
			return ids, firstLine, nil
		}
	}
}

// explainEnqueueError adds advice or an HTTP status to the store's refusal of a message.
func explainEnqueueError(err error) error {
	if errors.Is(err, storage.ErrNotStored) && !errors.Is(err, storage.ErrBatchExists) {
		err = fmt.Errorf("%w: the queue is paused, or has reached max_items or max_bytes; "+
			"resume it, raise the limit or try again later", err)
	}
	if errors.Is(err, storage.ErrTooLarge) {
		return badRequest{err}
	}
	return err
}

// enqueueMessage enqueues msg without committing it, and returns its ID and the size of its body. A duplicate, whose
// unique key or dedup ID is already in use, gets the ID 0 and no error, so that a stream goes on. So does a callback,
// which becomes a message only when its batch finishes.
func (r *request) enqueueMessage(session *storage.Session, msg *newMessage) (id uint64, size int, err error) {
	put, err := msg.toPutRequest(session.Now())
	if err != nil {
		return 0, 0, err
	}

	if msg.Callback != nil {
		return 0, len(put.Body), r.openBatch(session, msg, put)
	}
	if msg.Join != nil {
		put.Retry = msg.Retry
		if put.Join, err = r.batchToJoin(*msg.Join); err != nil {
			return 0, 0, err
		}
	}

	if msg.Imported != nil && msg.Imported.Audit != "" {
		r.auditEntry.Do = "import"
		r.auditEntry.Text = msg.Imported.Audit
	}

	switch {
	case msg.Imported != nil && msg.Imported.Dead != nil:
		id, err = r.importDeadLetter(session, msg, put)
	case msg.Replaces != nil:
		id, err = r.replaceVersion(session, *msg.Replaces, put)
	default:
		id, err = session.Enqueue([]byte(r.scope.Name), put)
	}
	if errors.Is(err, storage.ErrNoBatch) {
		err = fmt.Errorf("%w (looked for %q)", err, put.Join)
	}
	if err != nil && !errors.Is(err, storage.ErrKeyExists) {
		return 0, 0, err
	}

	return id, len(put.Body), nil
}

// extendStreamDeadlines gives the client time to send the next batch.
func (r *request) extendStreamDeadlines() {
	controller := http.NewResponseController(r.w)
	controller.SetReadDeadline(time.Now().Add(streamTimeout))
	controller.SetWriteDeadline(time.Now().Add(2 * streamTimeout)) // the response follows the whole stream
}

// maxReservedBytes is the total body size at which a request stops reserving further messages.
const maxReservedBytes = 1 << 20

// reserve reserves up to count messages, optionally waiting for the first, and responds with {"messages": […]}. They
// are redelivered if their lease expires.
func reserve(r *request) error {
	params, err := r.readReserveParams()
	if err != nil {
		return err
	}

	session := r.store.NewSession()
	defer session.Close()
	session.OnBody = func(int) { r.awaitLargeResponseSlot() } // called before the store returns a large body
	if err := r.identifyWorker(session, params.worker); err != nil {
		return err
	}

	batch, err := r.reserveBatch(session, params)
	if err != nil {
		return err
	}

	abandoned := false
	if follower, ok := relay.From(r.Context()); ok && len(batch.deliveries) > 0 {
		// The follower that forwarded this request may die before it passes the response on, so that no worker gets the
		// messages. Stop counting their expired leases as attempts until the follower is known to have survived.
		resumeCountingAttempts := session.Excuse(batch.deliveries)

		// The check must start after the response is written. It runs in the background, and does not block.
		defer func() {
			if !abandoned {
				follower.IfSurvives(resumeCountingAttempts)
			}
		}()
	}

	if err := session.Commit(); err != nil {
		return err
	}

	// No worker gets the response to a request that the follower has canceled, as it does for a revoked user.
	abandoned = errors.Is(context.Cause(r.Context()), context.Canceled)
	if len(batch.deliveries) > 0 && r.hungUpDuringStall() {
		abandoned = true
		session.Excuse(batch.deliveries)
	}

	r.writeReservedBatch(batch)
	return nil
}

// hungUpDuringStall reports whether the server has just stalled, and the client has hung up, probably after a timeout.
func (r *request) hungUpDuringStall() bool {
	return r.store.StalledRecently() && hangup.OfRequest(r.Context())
}

// awaitLargeResponseSlot takes one of the slots that limit the memory for large bodies, unless r has one. It waits even
// if the client has disconnected, because a delivery cannot be aborted.
func (r *request) awaitLargeResponseSlot() {
	slots := r.handler.largeResponseSlots
	if r.holds(slots) {
		return
	}

	slots <- struct{}{}
	r.heldSlots = append(r.heldSlots, slots) // released when the request ends
}

// identifyWorker gives session the client's address, user and name, for the list of workers.
func (r *request) identifyWorker(session *storage.Session, name string) error {
	session.SetClient(storage.Client{Address: r.RemoteAddr, User: r.user.Name, Brief: true})

	err := session.SetName(name)
	if errors.Is(err, storage.ErrWorkerName) {
		return badRequest{fmt.Errorf("worker: %w", err)}
	}
	return err
}

// writeReservedBatch responds with the messages of batch.
func (r *request) writeReservedBatch(batch reservedBatch) {
	const noNextPage = ""
	toJSON := func(delivery *storage.Delivery) any {
		return rowWithBody{row: deliveryToJSON(delivery, batch.infos[delivery.Receipt]), body: delivery.Body}
	}

	r.resetWriteDeadlineFor(3 * batch.bodyBytes) // each body is sent both as text and as base64
	writeList(r.w, "messages", batch.deliveries, toJSON, noNextPage)
}

// reserveParams is a validated apitypes.TakeRequest.
type reserveParams struct {
	count       int
	lease, wait time.Duration
	worker      string
}

// readReserveParams parses and validates the optional body of a request to reserve messages. The default is one
// message, with a lease of a minute and no waiting.
func (r *request) readReserveParams() (reserveParams, error) {
	body := apitypes.TakeRequest{Count: 1}
	if err := r.readOptionalJSON(maxBodyBytes, &body); err != nil {
		return reserveParams{}, err
	}

	leaseText := cmp.Or(body.Lease, "1m")
	lease, err := parseDurationField("lease", leaseText, time.Second, 24*time.Hour)
	if err != nil {
		return reserveParams{}, err
	}
	wait, err := parseDurationField("wait", body.Wait, 0, 30*time.Second)
	if err != nil {
		return reserveParams{}, err
	}

	if body.Count < 1 || body.Count > maxLimit {
		return reserveParams{}, badRequest{fmt.Errorf("count must be 1 to %d", maxLimit)}
	}

	return reserveParams{count: body.Count, lease: lease, wait: wait, worker: body.Worker}, nil
}

// reservedBatch holds the messages that one request has reserved.
type reservedBatch struct {
	deliveries []storage.Delivery
	infos      map[uint64]storage.Info // by receipt
	bodyBytes  int
}

// reserveBatch reserves up to params.count messages without committing. It waits only for the first one, and returns an
// error only if it has reserved none.
func (r *request) reserveBatch(session *storage.Session, params reserveParams) (reservedBatch, error) {
	name := []byte(r.scope.Name)
	options := storage.ReserveOptions{Lease: params.lease}
	batch := reservedBatch{deliveries: []storage.Delivery{}, infos: make(map[uint64]storage.Info)}

	first, ok, err := session.Reserve(name, options)
	nothingReady := err == nil && !ok
	if nothingReady && params.wait > 0 {
		first, ok, err = r.awaitDelivery(session, options, params.wait)
	}
	if err != nil {
		return reservedBatch{}, err
	}
	if !ok {
		return batch, nil
	}
	batch.add(session, name, &first)

	for len(batch.deliveries) < params.count && batch.bodyBytes < maxReservedBytes {
		delivery, ok, err := session.Reserve(name, options)
		if err != nil || !ok { // return the messages reserved so far
			break
		}
		batch.add(session, name, &delivery)
	}
	return batch, nil
}

// add appends delivery, which session has reserved from queue, and looks up its group and key.
func (b *reservedBatch) add(session *storage.Session, queue []byte, delivery *storage.Delivery) {
	// An error means that the delivery has already ended. The message is then sent without its group and key.
	b.infos[delivery.Receipt], _ = session.Info(queue, storage.Pick{Receipt: delivery.Receipt})
	b.deliveries = append(b.deliveries, *delivery)
	b.bodyBytes += len(delivery.Body)
}

// deliveryToJSON returns the JSON form of a delivery, without its body.
func deliveryToJSON(delivery *storage.Delivery, info storage.Info) apitypes.TakenMessage {
	return apitypes.TakenMessage{
		ID:         delivery.ID,
		Receipt:    delivery.Receipt,
		Flags:      delivery.Flags,
		Deliveries: delivery.Deliveries,
		Group:      validUTF8(info.Group),
		GroupLimit: groupLimitText(info.GroupLimit),
		Key:        validUTF8(info.Key),
		AgeMS:      delivery.Age.Milliseconds(),
		LeaseMS:    delivery.Lease.Milliseconds(),
		Size:       len(delivery.Body),
		Base64:     []byte{},

		Batch:       batchReference(info.Batch),
		BatchResult: storage.BatchStatusToJSON(info.BatchResult),
	}
}

// nonNil makes an empty body encode as "" rather than null in JSON.
func nonNil(body []byte) []byte {
	if body == nil {
		return []byte{}
	}
	return body
}

// awaitDelivery waits up to wait for a message, and returns false if none arrives. If the client disconnects, closing
// the session releases any message that arrived for it.
func (r *request) awaitDelivery(
	session *storage.Session, options storage.ReserveOptions, wait time.Duration,
) (storage.Delivery, bool, error) {
	arrived := make(chan struct{}, 1)
	notify := func() { arrived <- struct{}{} }
	queues := [][]byte{[]byte(r.scope.Name)}
	waiter := session.Wait(queues, []storage.ReserveOptions{options}, notify)

	select {
	case <-arrived:
	case <-time.After(wait):
	case <-r.Context().Done():
	}
	if err := r.Context().Err(); err != nil { // even if a message has arrived too
		return storage.Delivery{}, false, err
	}

	_, delivery, ok, err := waiter.Take()
	return delivery, ok, err
}
