package main

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"qserver/bench/client"
)

const (
	noWait  time.Duration = 0 // the timeout of a get that does not block
	noFlags uint32        = 0 // the client flags of a set
)

// A session is one connection of a load, and counts the messages that it stores and receives. Only one goroutine may
// use it at a time.
type session struct {
	client.Conn
	load       *load
	index      int // index in load.sessions
	msg        *message
	currentKey []byte // the key that was used last
	sent       int64  // messages stored, which is the sequence number of the next one
	taken      int64  // messages taken

	unacked int64        // messages that were taken, and whose acks will go with the next get
	done    atomic.Int64 // messages handled in closed loops; load.runClosedLoop reads it concurrently
	_       [64]byte     // keeps done in a cache line of its own
}

// id converts one of the session's sequence numbers to a message number that is unique within the load.
func (s *session) id(sequence int64) int64 { return s.load.seen.id(s.index, sequence) }

// key returns the key for the session's message with the given sequence number. It is valid until the next call.
func (s *session) key(sequence int64) []byte {
	switch s.load.layout {
	case keyEach:
		return s.numberedKey(s.id(sequence))
	case manyQueues:
		return s.numberedKey(s.id(sequence) % int64(s.load.queues))
	}
	return s.currentKey
}

// nextGetKey returns the key from which the session gets its next message. It is valid until the next call of key.
func (s *session) nextGetKey() []byte { return s.key(s.taken) }

// numberedKey overwrites the last ten bytes of s.currentKey with number, and returns it. The layout must be manyQueues
// or keyEach.
func (s *session) numberedKey(number int64) []byte {
	const digits = 10
	suffix := s.currentKey[len(s.currentKey)-digits:]
	putDigits(suffix, number)
	return s.currentKey
}

// memcache returns the underlying memcached client, or nil if the session uses another protocol.
func (s *session) memcache() *client.Memcache {
	conn, _ := s.Protocol.(*client.Memcache)
	return conn
}

var errMissing = errors.New("a stored message is missing")

// verifyAndCount records a delivery and returns the message's number. It fails if the body or flags have changed, if
// the message is a duplicate, or if the load is ordered and the message is out of order.
func (s *session) verifyAndCount(body []byte, flags uint32) (id int64, err error) {
	if id, err = s.msg.verify(body, flags); err != nil {
		return 0, err
	}
	if err := s.load.seen.mark(id); err != nil {
		return 0, err
	}

	if s.load.ordered() && id != s.id(s.taken) {
		return 0, fmt.Errorf("message %d came where %d was expected", id, s.id(s.taken))
	}

	s.taken++
	return id, nil
}

// get reserves and verifies a message without acking it. It returns the message's number, or -1 if none arrived.
func (s *session) get(key []byte, wait time.Duration) (id int64, err error) {
	body, flags, err := s.Get(key, max(wait, s.load.minGetTimeout))
	if err != nil || body == nil {
		return -1, err
	}

	return s.verifyAndCount(body, flags)
}

// ack deletes a reserved message. It returns an error if the server finds none.
func (s *session) ack(key []byte) error {
	found, err := s.Delete(key)
	if err != nil {
		return err
	}
	if !found {
		return errors.New("the server did not find a message that it had just delivered")
	}
	return nil
}

// takeFirstMessages lets each session in turn get and ack one message, if the server is a qserver. That pauses the gets
// of a host's new connections until each has acked, which sessions that start together would mistake for an empty
// queue. It returns how many messages they took.
func takeFirstMessages(sessions []*session) (taken int64, err error) {
	for _, sess := range sessions {
		if !sess.load.isQserver {
			break
		}

		count, err := getDelete(sess)
		if err != nil {
			return taken, err
		}
		taken += count
	}
	return taken, nil
}

// ackAndGet acks the held message and gets another in one round trip. It returns the new number, or -1 if there is none.
func (s *session) ackAndGet(key []byte, wait time.Duration) (id int64, err error) {
	s.memcache().AppendNext(key, max(wait, s.load.minGetTimeout))
	if err := s.Flush(); err != nil {
		return -1, err
	}

	body, flags, err := s.ReadValue()
	s.unacked = 0
	if err != nil || body == nil {
		return -1, err
	}

	s.unacked = 1
	return s.verifyAndCount(body, flags)
}

// ackHeld acks the messages that ackAndGet or takePrefetched has left unacked.
func (s *session) ackHeld() error {
	held := s.unacked
	s.unacked = 0
	return s.ackMany(held, s.key)
}

// nextBatchSize returns how many messages the session should try to get, up to most. Only in an ordered load does it
// know how many remain; otherwise the result is most.
func (s *session) nextBatchSize(most int64) int64 {
	if s.load.ordered() {
		return min(most, s.sent-s.taken)
	}
	return most
}

// hasTakenAll reports whether the session knows that no message is left for it. On a shared queue, it never does.
func (s *session) hasTakenAll() bool { return s.nextBatchSize(1) == 0 }

// An operation of a closed loop returns how many messages it has stored or taken, 0 if none is left to take.
type operation func(s *session) (int64, error)

// advanceSequence advances the sequence number after a set, except for a cache in which each connection overwrites one key.
func (s *session) advanceSequence() {
	if !s.load.overwritesOneKey {
		s.sent++
	}
}

// enqueueOne enqueues the session's next message and returns a count of 1. Even a failed set uses up its sequence
// number.
func enqueueOne(s *session) (int64, error) {
	key := s.key(s.sent)
	body := s.msg.bodyOf(s.id(s.sent))

	err := s.Set(key, s.msg.flags, body)
	s.advanceSequence()
	return 1, err
}

// lastSequence returns the sequence number of the session's latest enqueue, even if that failed.
func (s *session) lastSequence() int64 { return s.sent - 1 }

// getDelete gets one message, verifies it and acks it. It returns the number of messages taken: 1, or 0 if none is
// left.
func getDelete(s *session) (int64, error) {
	if s.hasTakenAll() {
		return 0, nil
	}

	key := s.nextGetKey()
	id, err := s.get(key, noWait)
	if err != nil {
		return 0, err
	}
	if id < 0 { // The queue is empty, which is an error only if the session expected a message.
		return 0, s.shortfallError()
	}
	return 1, s.ack(key)
}

// leaseAck leases one message, verifies it and acks it by its receipt. It returns the number of messages taken: 1, or 0
// if none is left.
func leaseAck(s *session) (int64, error) {
	if s.hasTakenAll() {
		return 0, nil
	}

	key := s.nextGetKey()
	leased, err := s.memcache().Lease(key, noWait, time.Minute)
	if err != nil {
		return 0, err
	}
	if leased.Body == nil {
		return 0, s.shortfallError()
	}

	if _, err := s.verifyAndCount(leased.Body, leased.Flags); err != nil {
		return 0, err
	}

	found, err := s.memcache().Ack(key, leased.Receipt)
	if err != nil || !found {
		return 0, errors.Join(err, errMissing)
	}
	return 1, nil
}

// shortfallError returns the error, if any, for a get that found fewer messages than nextBatchSize allowed. That is the
// normal end of a shared queue. In an ordered load, the session asks only for messages that it stored itself, so some
// are lost.
func (s *session) shortfallError() error {
	if s.load.ordered() {
		return errMissing
	}
	return nil
}

// ackAndGetOne acks the previous message and gets the next in one round trip. It returns the number of messages taken:
// 1, or 0 if none is left.
func ackAndGetOne(s *session) (int64, error) {
	if s.hasTakenAll() {
		return 0, nil
	}

	id, err := s.ackAndGet(s.nextGetKey(), noWait)
	if err != nil {
		return 0, err
	}
	if id < 0 { // The queue is empty.
		return 0, nil
	}
	return 1, nil
}

// sendBytes is the approximate size of one write of pipelined or noreply sets.
const sendBytes = 32 << 10

// setOverheadBytes is the approximate size of a set without its body.
const setOverheadBytes = 40

// enqueueNoreplyBatch sends a batch of noreply sets, and returns their number once the server has read them.
func enqueueNoreplyBatch(s *session) (int64, error) {
	const (
		maxSessionBytes = 256 << 10
		maxTotalBytes   = 2 << 20 // of all sessions together
	)
	batchBytes := min(maxSessionBytes, maxTotalBytes/len(s.load.sessions))

	bytesPerSet := len(s.msg.body) + setOverheadBytes
	batchSize := int64(max(batchBytes/bytesPerSet, 1))
	return batchSize, s.setNoreply(batchSize)
}

// setNoreply sends count noreply sets, and then a version command, whose response shows that the server has read them.
func (s *session) setNoreply(count int64) error {
	for range count {
		key := s.key(s.sent)
		body := s.msg.bodyOf(s.id(s.sent))
		s.memcache().AppendSetNoreply(key, s.msg.flags, body)
		s.advanceSequence()

		if s.Pending() >= sendBytes {
			if err := s.Flush(); err != nil {
				return err
			}
		}
	}

	_, err := s.memcache().Version()
	return err
}

// metaBatchSize returns the number of messages in one batch of meta commands.
func (s *session) metaBatchSize() int64 {
	const (
		maxMessages = 64
		maxBytes    = 512 << 10
	)

	batchSize := min(maxMessages, maxBytes/len(s.msg.body))
	return int64(max(batchSize, 1))
}

// metaSet enqueues a batch of messages with memcached's meta set command, "ms", and returns their number.
func metaSet(s *session) (int64, error) {
	batchSize := s.metaBatchSize()
	for range batchSize {
		key := s.key(s.sent)
		body := s.msg.bodyOf(s.id(s.sent))
		s.memcache().AppendMetaSet(key, s.msg.flags, body)
		s.advanceSequence()
	}
	if err := s.memcache().FlushMeta(); err != nil {
		return 0, err
	}

	// The sets are quiet: on success, the server sends only the end of the batch, which ReadValue returns as nil.
	body, _, err := s.ReadValue()
	if body != nil {
		return batchSize, errors.New("a batch of ms was answered by a value")
	}
	return batchSize, err
}

// metaTake gets, verifies and deletes a batch of messages in one round trip, with memcached's meta commands. It returns
// how many it took, which is 0 if none is left.
func metaTake(s *session) (int64, error) {
	requested := s.nextBatchSize(s.metaBatchSize())
	if requested == 0 {
		return 0, nil
	}

	for i := range requested {
		s.memcache().AppendMetaTake(s.key(s.taken + i))
	}
	if err := s.memcache().FlushMeta(); err != nil {
		return 0, err
	}

	received, err := s.receiveMetaBatch()
	if err != nil {
		return received, err
	}
	if received < requested {
		return received, s.shortfallError()
	}
	return received, nil
}

// receiveMetaBatch reads and verifies messages until the batch ends, and returns their number, even with an error.
func (s *session) receiveMetaBatch() (received int64, err error) {
	for {
		body, flags, err := s.ReadValue()
		if err != nil {
			return received, err
		}
		if body == nil { // the end of the batch
			return received, nil
		}

		if _, err := s.verifyAndCount(body, flags); err != nil {
			return received, err
		}
		received++
	}
}

// fill stores n messages in pipelined batches.
func (s *session) fill(n int64) error {
	const maxBatch = 256
	bytesPerSet := len(s.msg.body) + setOverheadBytes
	setsPerWrite := sendBytes/bytesPerSet + 1
	batch := int64(min(maxBatch, setsPerWrite))

	for remaining := n; remaining > 0; remaining -= batch {
		if err := s.setMany(min(remaining, batch)); err != nil {
			return err
		}
	}
	return nil
}

// setMany stores count messages in one round trip.
func (s *session) setMany(count int64) error {
	for range count {
		key := s.key(s.sent)
		body := s.msg.bodyOf(s.id(s.sent))
		s.AppendSet(key, s.msg.flags, body)
		s.sent++
	}
	if err := s.Flush(); err != nil {
		return err
	}

	for range count {
		if err := s.ReadStored(); err != nil {
			return err
		}
	}
	return nil
}

// drain gets, verifies and acks the messages that are left for this session.
func (s *session) drain() error {
	if err := s.ackHeld(); err != nil {
		return err
	}

	if s.load.layout != manyQueues {
		const batchSize = 64
		return s.drainFrom(s.key, batchSize)
	}

	// The sessions divide the numbered queues among them. Batches are small, because the messages are spread thinly.
	const smallBatchSize = 4
	for queue := s.index; queue < s.load.queues; queue += len(s.load.sessions) {
		sameKeyForAll := func(int64) []byte { return s.numberedKey(int64(queue)) }
		if err := s.drainFrom(sameKeyForAll, smallBatchSize); err != nil {
			return err
		}
	}
	return nil
}

// drainFrom gets, verifies and acks the remaining messages in pipelined batches. key returns the key to get, given the
// number of messages that the session has taken before.
//
// A session that reads back only its own messages knows how many remain, and fails if fewer arrive. On a shared queue,
// the number is unknown, and a short batch is the normal end.
func (s *session) drainFrom(key func(sequence int64) []byte, maxBatchSize int64) error {
	if s.load.protocol == "kestrel" {
		maxBatchSize = 1 // these servers let a connection hold one message
	}
	if prefetch := s.load.prefetch(); prefetch > 0 {
		maxBatchSize = min(maxBatchSize, prefetch) // no more arrive before an ack
	}

	for {
		requested := s.nextBatchSize(maxBatchSize)
		if requested == 0 { // All of its own messages have arrived.
			return nil
		}

		received, err := s.takeMany(requested, key)
		if err != nil {
			return err
		}
		if received < requested {
			return s.shortfallError() // nil on a shared queue
		}
	}
}

// takeMany gets, verifies and acks up to count of the session's next messages, and returns how many arrived.
func (s *session) takeMany(count int64, key func(sequence int64) []byte) (int64, error) {
	first := s.taken
	batchKey := func(i int64) []byte { return key(first + i) }
	ids, err := s.getMany(count, batchKey)
	if err != nil {
		return 0, err
	}

	received := int64(len(ids))
	return received, s.ackMany(received, batchKey)
}

// ackMany pipelines count deletes, each of which must find a message.
func (s *session) ackMany(count int64, key func(i int64) []byte) error {
	for i := range count {
		s.AppendDelete(key(i))
	}
	if count > 0 {
		if err := s.Flush(); err != nil {
			return err
		}
	}

	return s.readAcks(count)
}

// readAcks reads the replies to count deletes, each of which must have found a message.
func (s *session) readAcks(count int64) error {
	for range count {
		found, err := s.ReadDeleted()
		if err != nil || !found {
			return errors.Join(err, errMissing)
		}
	}
	return nil
}

// getMany pipelines count gets, and returns the numbers of the messages that arrive. It does not ack them.
func (s *session) getMany(count int64, key func(i int64) []byte) (ids []int64, err error) {
	for i := range count {
		s.AppendGet(key(i), s.load.minGetTimeout)
	}
	if err := s.Flush(); err != nil {
		return nil, err
	}

	return s.readMessages(count)
}

// readMessages reads the replies to count gets, and returns the numbers of their messages, which it verifies.
func (s *session) readMessages(count int64) (ids []int64, err error) {
	for range count {
		body, flags, err := s.ReadValue()
		if err != nil {
			return nil, err
		}
		if body == nil {
			continue // no message was ready
		}

		id, err := s.verifyAndCount(body, flags)
		if err != nil {
			return nil, err
		}
		ids = append(ids, id)
	}
	return ids, nil
}

// greet sends a first command to qserver, which would otherwise close a connection that stays unused during a long setup.
func (s *session) greet() (err error) {
	conn, hasVersionCommand := s.Protocol.(interface{ Version() (string, error) })
	if !hasVersionCommand || !s.load.isQserver {
		return nil
	}

	_, err = conn.Version()
	return err
}
