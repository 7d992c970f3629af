package main

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"
)

// During runWorkersUntilDone, each batchWorker belongs to its own goroutine, and otherwise to the caller of fill or
// drain. The workers share the progress counter and the ledger, which are atomic.

// A shape is an order in which messages arrive and leave.
type shape struct {
	name, about   string
	redis         string // the data type that Redis uses for it, if any
	queues        int    // a multiple of shapeConnections, so that no two connections share one; 0 for a single queue
	enqueueOption keyOption
	fail          keyOption // if set, the fill also delivers each message once, and deletes it with this option
	expires       bool
	needsKick     bool
	held          int // reservations that each connection keeps, to ack them in random order
}

// A keyOption is an option of a qserver key. Its value is also the score in a sorted set.
type keyOption struct {
	name, unit string
	value      func(w *batchWorker) int64 // nil if it has none
}

// delayOption returns a key option whose value is the result of delay in milliseconds, as in "/delay=250ms".
func delayOption(name string, delay func(w *batchWorker) time.Duration) keyOption {
	return keyOption{
		name:  name,
		unit:  "ms",
		value: func(w *batchWorker) int64 { return delay(w).Milliseconds() },
	}
}

const (
	shapeConnections = 4
	workerBatchSize  = 100
	redisList        = "list"
	redisSortedSet   = "sorted set"
)

var randomPriority = keyOption{name: "/pri=", value: func(w *batchWorker) int64 { return int64(w.random.Uint32()) }}

// inGroups returns a key option, such as "/group=tenant7", that spreads messages evenly over groupCount groups.
func inGroups(groupCount int64) keyOption {
	nextGroup := func(w *batchWorker) int64 { return w.id(w.sent) % groupCount }
	return keyOption{name: "/group=tenant", value: nextGroup}
}

var bury = keyOption{name: "/bury"}

var allShapes = []shape{
	{name: "ready", about: "first in, first out", redis: redisList},
	{name: "equal", about: "the same delay for all", needsKick: true,
		enqueueOption: delayOption("/delay=", func(*batchWorker) time.Duration { return 24 * time.Hour })},
	{name: "descending", about: "each delay shorter than the last", redis: redisSortedSet, needsKick: true,
		enqueueOption: delayOption("/delay=", func(w *batchWorker) time.Duration {
			return 24*time.Hour + time.Duration(w.backlog.backlogSize-w.id(w.sent))*time.Second
		})},
	{name: "delays", about: "random delays over 12 days", redis: redisSortedSet, needsKick: true,
		enqueueOption: delayOption("/delay=", (*batchWorker).longDelay)},
	{name: "due", about: "random delays that end during the drain",
		enqueueOption: delayOption("/delay=", (*batchWorker).shortDelay)},
	{name: "priorities", about: "random priorities", enqueueOption: randomPriority},
	{name: "expiry", about: "random TTLs over 12 days", expires: true},
	{name: "queues", about: "5,000 queues, filled and drained round-robin", redis: redisList, queues: 5000},
	{name: "retries", about: "the fill also delivers each message and releases it with a random delay", needsKick: true,
		fail: delayOption("/release=", (*batchWorker).longDelay)},
	{name: "dead", about: "random priorities; the fill also delivers and buries each message", needsKick: true,
		enqueueOption: randomPriority, fail: bury},
	{name: "acks", about: "20,000 reservations, acked in random order", held: 5000},
	{name: "group", about: "one message group", enqueueOption: inGroups(1)},
	{name: "groups1k", about: "1,000 message groups", enqueueOption: inGroups(1000)},
	{name: "groups100k", about: "100,000 message groups", enqueueOption: inGroups(100_000)},
	{name: "groupeach", about: "a message group for each message", enqueueOption: inGroups(math.MaxInt64)},
}

// describeShapes lists the name and description of each shape, one per line, for the scenario's help text.
func describeShapes() (text string) {
	for _, shape := range allShapes {
		text += fmt.Sprintf("\n  %-11s %s", shape.name, shape.about)
	}
	return text
}

// A backlogLoad fills and drains a backlog of one shape.
type backlogLoad struct {
	*load
	shape            shape
	backlogSize      int64
	isRedisSortedSet bool // the backlog is a Redis sorted set
	began            time.Time
	workers          []*batchWorker
	progress         atomic.Int64 // messages enqueued or deleted in the current phase
}

// A batchWorker is one connection of a backlogLoad.
type batchWorker struct {
	*session
	backlog         *backlogLoad
	random          *rand.Rand
	buffer          []byte  // for keys with options
	nextGetID       int64   // gets are numbered from 0; this is the first one still unanswered
	heldGetIDs      []int64 // the gets whose messages are still reserved
	lastDue         time.Time
	stall           time.Duration // the longest round trip
	slowestGetBatch time.Duration // the longest round trip of a batch of gets
}

// openBacklog opens connections to srv that can fill and drain a backlog of messageCount messages. shape determines the
// order in which these arrive and leave. Nothing is enqueued yet, and the caller must close the result.
func openBacklog(
	ctx context.Context, srv *server, connections int, shape shape, messageCount int64, msg *message,
) (*backlogLoad, error) {
	options := loadOptions{layout: oneQueue, queue: "shapes", queues: shape.queues, msg: msg}
	if shape.queues > 0 {
		options.layout = manyQueues
	}

	opened, err := srv.openLoad(ctx, connections, options)
	if err != nil {
		return nil, err
	}

	backlog := &backlogLoad{
		load:             opened,
		shape:            shape,
		backlogSize:      messageCount,
		isRedisSortedSet: !srv.isQserver && shape.redis == redisSortedSet,
		began:            time.Now(),
	}
	for i, session := range backlog.sessions {
		random := rand.New(rand.NewPCG(1, uint64(i))) // the same seeds in every run
		backlog.workers = append(backlog.workers, &batchWorker{session: session, backlog: backlog, random: random})
	}
	return backlog, nil
}

// fill enqueues the backlog. If the shape has a fail option, it also delivers and fails each message once.
func (l *backlogLoad) fill() error {
	if err := l.runWorkersUntilDone((*batchWorker).enqueue); err != nil {
		return err
	}
	if l.shape.fail.name == "" {
		return nil
	}

	if err := l.consumeReady(l.shape.fail); err != nil {
		return err
	}

	err := l.checkAllReceived()
	l.seen = newLedger(l.senders) // the drain delivers every message again
	return err
}

// drain consumes the whole backlog, including the messages that are delayed or dead.
func (l *backlogLoad) drain() error {
	l.progress.Store(0)
	if l.isRedisSortedSet {
		return l.runWorkersUntilDone((*batchWorker).pop) // Popping ignores the delays, and needs no acks.
	}

	var plainAck keyOption // a delete without an option such as "/bury"
	for {
		if err := l.consumeReady(plainAck); err != nil {
			return err
		}

		// No message is ready now. Make more ready, or wait for them.
		if more, err := l.workers[0].replenish(); !more || err != nil {
			return err
		}
	}
}

// consumeReady makes all workers consume batches until no message is ready. They take their first batch in turn, for the
// reason that takeFirstMessages gives.
func (l *backlogLoad) consumeReady(option keyOption) error {
	for _, w := range l.workers {
		if w.taken > 0 {
			continue
		}
		if _, err := w.consume(option); err != nil {
			return err
		}
	}

	return l.runWorkersUntilDone(func(w *batchWorker) (more bool, err error) { return w.consume(option) })
}

// runWorkersUntilDone repeats a step on every connection until it reports that no work is left.
func (l *backlogLoad) runWorkersUntilDone(step func(w *batchWorker) (more bool, err error)) error {
	return inParallel(l.workers, func(w *batchWorker) error {
		for {
			more, err := step(w)
			if err != nil {
				return err
			}
			if !more {
				return nil
			}
		}
	})
}

// longDelay returns a random duration that outlasts the run.
func (w *batchWorker) longDelay() time.Duration {
	const day = 24 * time.Hour
	extra := time.Duration(w.random.Int64N(int64(12 * day)))
	return day + extra
}

// shortDelay returns a random delay that should end shortly after the restart, and updates w.lastDue. It assumes that the
// fill and the restart take 8 µs per message, or 8 µs per KB if the bodies are larger than 1 KB.
func (w *batchWorker) shortDelay() time.Duration {
	now := time.Now()
	const timePerByte = 8 * time.Nanosecond
	bytesPerMessage := max(1000, len(w.msg.body))
	fillAndRestartTime := time.Duration(w.backlog.backlogSize) * time.Duration(bytesPerMessage) * timePerByte

	// The delays end within a window that opens when the restart should be over.
	elapsed := now.Sub(w.backlog.began)
	minDelay := max(0, fillAndRestartTime-elapsed)
	window := fillAndRestartTime / 2
	w.lastDue = now.Add(minDelay + window)

	return minDelay + time.Duration(w.random.Int64N(int64(window)))
}

// withOption returns key with the option appended. The result is valid until the next call.
func (w *batchWorker) withOption(key []byte, option keyOption) []byte {
	w.buffer = append(w.buffer[:0], key...)
	w.buffer = append(w.buffer, option.name...)

	if option.value != nil {
		w.buffer = strconv.AppendInt(w.buffer, option.value(w), 10)
		w.buffer = append(w.buffer, option.unit...)
	}
	return w.buffer
}

// reservationKey returns the key of a get, and of the delete that belongs to it.
func (w *batchWorker) reservationKey(getID int64) []byte {
	if shape := &w.backlog.shape; shape.held == 0 && shape.fail.name == "" {
		return w.key(getID)
	}
	return w.withOption(w.key(getID), tagOption(getID))
}

// tagOption returns a tag such as "/n=42", which lets a delete pick its reservation out of the many that are held.
// Without tags, messages that have failed before would also arrive one at a time.
func tagOption(n int64) keyOption {
	return keyOption{name: "/n=", value: func(*batchWorker) int64 { return n }}
}

// recordStall saves the duration of a round trip that has just ended, if it is the worker's longest so far.
func (w *batchWorker) recordStall(since time.Time) { w.stall = max(w.stall, time.Since(since)) }

// exchange sends the pending commands, and calls read count times to read their replies.
func (w *batchWorker) exchange(count int, read func() error) error {
	defer w.recordStall(time.Now())

	if err := w.Flush(); err != nil {
		return err
	}

	for range count {
		if err := read(); err != nil {
			return err
		}
	}
	return nil
}

// enqueue stores the worker's next batch. It returns false if the worker had already stored its share.
func (w *batchWorker) enqueue() (more bool, err error) {
	shape := &w.backlog.shape
	remaining := w.shareOf(w.backlog.backlogSize) - w.sent
	batchSize := min(workerBatchSize, remaining)

	for range batchSize {
		key := w.key(w.sent)
		body := w.msg.bodyOf(w.id(w.sent))
		switch {
		case w.backlog.isRedisSortedSet:
			score := shape.enqueueOption.value(w) // Redis sorts by the number that qserver gets as a delay.
			w.SortedSet().AppendAdd(key, score, body)
		case shape.expires:
			ttl := w.longDelay() // outlasts the run
			w.memcache().AppendSetTTL(key, ttl, body)
		default:
			w.AppendSet(w.withOption(key, shape.enqueueOption), noFlags, body)
		}
		w.sent++
	}

	w.backlog.progress.Add(batchSize)
	return batchSize > 0, w.exchange(int(batchSize), w.ReadStored)
}

// consume reserves and verifies a batch of messages, and then deletes reserved messages with a key option, such as
// "/bury". It returns false if no message arrived.
func (w *batchWorker) consume(option keyOption) (more bool, err error) {
	heldBefore := len(w.heldGetIDs)
	err = w.holdBatch()
	more = len(w.heldGetIDs) > heldBefore
	if err != nil {
		return more, err
	}

	// While messages keep coming, leave shape.held of them reserved, so that they can be acked in random order.
	deleteCount := len(w.heldGetIDs)
	if more {
		deleteCount -= w.backlog.shape.held
	}
	if deleteCount <= 0 {
		return more, nil
	}

	return more, w.deleteHeld(deleteCount, option)
}

// holdBatch sends a batch of gets, and verifies the messages that they reserve.
func (w *batchWorker) holdBatch() error {
	for i := range int64(workerBatchSize) {
		w.AppendGet(w.reservationKey(w.nextGetID+i), noWait)
	}

	began := time.Now()
	err := w.exchange(workerBatchSize, w.readGetReply)
	w.slowestGetBatch = max(w.slowestGetBatch, time.Since(began))
	return err
}

// readGetReply reads the reply to the next get, and verifies and holds its message, if any.
func (w *batchWorker) readGetReply() error {
	getID := w.nextGetID
	w.nextGetID++

	body, flags, err := w.ReadValue()
	if err != nil {
		return err
	}
	if body == nil {
		return nil // no message was ready
	}

	w.heldGetIDs = append(w.heldGetIDs, getID) // the delete needs the same key as the get
	_, err = w.verifyAndCount(body, flags)
	return err
}

// deleteHeld deletes count reservations with a key option: random ones if the shape holds any back, or else the oldest.
func (w *batchWorker) deleteHeld(count int, option keyOption) error {
	for range count {
		if w.backlog.shape.held > 0 {
			i := w.random.IntN(len(w.heldGetIDs))
			w.heldGetIDs[0], w.heldGetIDs[i] = w.heldGetIDs[i], w.heldGetIDs[0]
		}

		key := w.reservationKey(w.heldGetIDs[0])
		w.AppendDelete(w.withOption(key, option))
		w.heldGetIDs = w.heldGetIDs[1:]
	}

	w.backlog.progress.Add(int64(count))
	return w.exchange(count, func() error {
		if ok, err := w.ReadDeleted(); !ok {
			return cmp.Or(err, errMissing)
		}
		return nil
	})
}

// replenish provides more ready messages during a drain. It either sends a kick, which makes delayed or dead messages
// ready at once, or waits briefly for delays to end. It returns false if no more messages are expected.
func (w *batchWorker) replenish() (more bool, err error) {
	if w.backlog.shape.needsKick {
		defer w.recordStall(time.Now())
		kicked, err := w.memcache().Kick(w.currentKey, 100*workerBatchSize)
		return kicked > 0, err
	}

	allConsumed := w.backlog.progress.Load() >= w.backlog.backlogSize
	longOverdue := time.Since(w.lastDue) > startTimeout
	if allConsumed || longOverdue {
		return false, nil
	}

	time.Sleep(20 * time.Millisecond)
	return true, nil
}

// pop removes a batch of messages from a Redis sorted set and verifies them. It returns false if the set was empty.
func (w *batchWorker) pop() (more bool, err error) {
	defer w.recordStall(time.Now())

	popped, err := w.SortedSet().Pop(w.currentKey, workerBatchSize, func(body []byte) error {
		_, err := w.verifyAndCount(body, noFlags)
		return err
	})

	w.backlog.progress.Add(popped)
	return popped > 0, err
}
