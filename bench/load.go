package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"qserver/bench/client"
)

// layout says under which keys a load stores its messages.
type layout int

const (
	ownQueue   layout = iota // a queue for each session
	oneQueue                 // one queue for all
	manyQueues               // message n goes to the queue n modulo their number
	keyEach                  // a key for each message, as a cache needs
)

type loadOptions struct {
	layout  layout
	queues  int    // number of queues with manyQueues
	queue   string // name of the queue, or prefix of the names
	msg     *message
	senders int // number of sessions that enqueue, from the first; 0 means all
}

// A load is a set of sessions with one server. It tracks their messages to verify that each is delivered once.
type load struct {
	*server
	loadOptions
	sessions          []*session
	seen              *ledger
	initialCount      int64         // the server's message count when the load was opened
	minGetTimeout     time.Duration // minimum timeout of a get; see target.shortestGetTimeout
	prefillPerSession int64         // messages to store per session before a window that consumes them
	stop              atomic.Bool   // the window has ended
	stopped           chan struct{} // closed when the window ends

	cpuPerOperation microseconds // CPU time of all nodes per message in the last window; 0 if unknown
}

// openLoad returns a load: sessionCount connections to the server, ready for use, whose messages are tracked so that
// their delivery can be verified. The caller must close it.
func (s *server) openLoad(ctx context.Context, sessionCount int, options loadOptions) (*load, error) {
	// A cache has no queues, so each message needs its own key.
	if s.cache {
		options.layout = keyEach
	}
	if options.senders == 0 {
		options.senders = sessionCount
	}

	workload := &load{
		server:            s,
		loadOptions:       options,
		seen:              newLedger(options.senders),
		prefillPerSession: s.initialPrefill(),
	}

	// A session may find a shared queue empty, and some servers report that only if the get has a timeout.
	workload.minGetTimeout = s.shortestGetTimeout(workload.sharesQueues())

	for i := range sessionCount {
		if err := workload.addSession(ctx, i, sessionCount); err != nil {
			workload.close()
			return nil, err
		}
	}

	// Later checks of the message count leave out what the server already has.
	initialCount, err := workload.count(ctx)
	if err != nil {
		workload.close()
		return nil, err
	}
	workload.initialCount = initialCount
	return workload, nil
}

// initialPrefill returns how many messages per session are stored before the first attempt to measure gets. It is well
// above the number that the server pushes to a consumer in advance. load.measure raises it if the messages run out.
func (t target) initialPrefill() int64 { return max(8, 4*t.prefetch()) }

// sharesQueues reports whether a session can take messages that another one has stored.
func (l *load) sharesQueues() bool { return !l.ordered() }

// addSession connects session i of sessionCount, and makes it ready for use. After an error, the caller must close l.
func (l *load) addSession(ctx context.Context, i, sessionCount int) error {
	conn, err := l.dial(ctx)
	if err != nil {
		return fmt.Errorf("connection %d: %w", i+1, err)
	}

	session := l.newSession(conn, i, sessionCount)
	l.sessions = append(l.sessions, session)

	// greet keeps qserver from closing the unused connection. prepare creates the queues on servers that need it.
	if err := session.greet(); err != nil {
		return err
	}
	return session.prepare()
}

// newSession returns session i of sessionCount, with the queue name that the layout gives it.
func (l *load) newSession(conn client.Conn, i, sessionCount int) *session {
	name := l.queue
	switch l.layout {
	case ownQueue:
		if sessionCount > 1 {
			name = fmt.Sprintf("%s-%d", name, i)
		}
	case manyQueues, keyEach:
		name += "-0000000000" // room for the number of a queue or message
	}

	session := &session{Conn: conn, load: l, index: i, msg: l.msg.clone(), currentKey: []byte(name)}
	storesClientFlags := l.protocol == "queue" || l.protocol == "memcached"
	if !storesClientFlags {
		session.msg.flags = 0
	}
	return session
}

// prepare creates the session's queues on servers that require it before their first use.
func (s *session) prepare() error {
	preparer, ok := s.Protocol.(interface {
		Prepare(key []byte, replicas int) error
	})
	if !ok {
		return nil
	}
	if s.load.layout == oneQueue && s.index > 0 {
		return nil // The first session has created the shared queue.
	}

	replicas := 1 + len(s.load.otherNodes)
	if s.load.layout != manyQueues {
		return preparer.Prepare(s.key(0), replicas)
	}

	for queue := s.index; queue < s.load.queues; queue += len(s.load.sessions) {
		if err := preparer.Prepare(s.numberedKey(int64(queue)), replicas); err != nil {
			return err
		}
	}
	return nil
}

// shortestGetTimeout returns the timeout for a get that is not meant to block. It is 0, except for servers that need a
// timeout even then. mayBeEmpty tells whether the get can legitimately find no message.
func (t target) shortestGetTimeout(mayBeEmpty bool) time.Duration {
	pushesMessages := t.prefetch() > 0

	switch {
	case t.protocol == "jetstream": // It may report an empty queue just after an enqueue.
		return time.Second
	case pushesMessages && mayBeEmpty: // Only silence shows that the queue is empty.
		return 2 * time.Second
	case pushesMessages: // The message exists, but may still be on its way.
		return time.Minute
	case t.blocksByDefault && mayBeEmpty: // Without a timeout, it would wait for 10 s.
		return time.Millisecond
	}
	return 0
}

// reconnect gives all sessions new connections, after the server was started again.
func (l *load) reconnect(ctx context.Context) error {
	for _, sess := range l.sessions {
		sess.Close()
		conn, err := l.dial(ctx)
		if err != nil {
			return err
		}

		sess.Conn = conn
		if err := sess.greet(); err != nil {
			return err
		}
	}
	return nil
}

// shareOf returns how many of total messages this session must store, so that all senders together store the numbers 0
// to total-1. For example, three senders divide 10 messages into 4, 3 and 3.
func (s *session) shareOf(total int64) int64 {
	senders := int64(s.load.senders)
	fromOwnFirst := total - int64(s.index)        // The session's first message has the number s.index.
	return (fromOwnFirst + senders - 1) / senders // rounded up
}

// close closes the connections of all sessions, which also interrupts their requests.
func (l *load) close() {
	for _, sess := range l.sessions {
		sess.Close()
	}
}

// ordered reports whether each session receives its own messages in the order in which it stored them.
func (l *load) ordered() bool { return l.layout == ownQueue || l.layout == keyEach }

// eachSession runs do for all sessions at once, waits for all and returns their errors joined.
func (l *load) eachSession(do func(s *session) error) error { return inParallel(l.sessions, do) }

// inParallel calls do concurrently for every element, waits for all calls, and joins their errors.
func inParallel[T any](elements []T, do func(T) error) error {
	errs := make([]error, len(elements))
	var wg sync.WaitGroup
	for i, element := range elements {
		wg.Go(func() { errs[i] = do(element) })
	}
	wg.Wait()

	return errors.Join(errs...)
}

// drainAndCheck drains the remaining messages. It checks that every message was received once and that the server has none of
// this load's left.
func (l *load) drainAndCheck(ctx context.Context) error {
	if err := l.eachSession((*session).drain); err != nil {
		return err
	}

	// If each session has kept overwriting one key of a cache, drain has left that key behind.
	if l.overwritesOneKey {
		for _, sess := range l.sessions {
			if _, err := sess.Delete(sess.key(sess.sent)); err != nil {
				return err
			}
		}
	}

	const wantRemaining = 0
	deliveryErr := l.checkAllReceived()
	countErr := l.checkCount(ctx, wantRemaining)
	return errors.Join(deliveryErr, countErr)
}

// totalSent returns how many messages the sessions have stored.
func (l *load) totalSent() (total int64) {
	for _, sess := range l.sessions {
		total += sess.sent
	}
	return total
}

// checkAllReceived returns nil if every message that was stored was received once.
func (l *load) checkAllReceived() error {
	sentBySender := make([]int64, l.senders)
	for i := range sentBySender {
		sentBySender[i] = l.sessions[i].sent
	}
	return l.seen.checkComplete(sentBySender)
}

// count asks the server how many messages it has. RabbitMQ must be asked for each queue.
func (l *load) count(ctx context.Context) (sum int64, err error) {
	if l.viaFollower {
		return l.countAtLeader(ctx)
	}
	if l.protocol != "rabbitmq" || l.layout == oneQueue {
		return l.sessions[0].Count()
	}

	for _, sess := range l.sessions {
		queued, err := sess.Count()
		if err != nil {
			return 0, err
		}
		sum += queued
	}
	return sum, nil
}

// countAtLeader asks the leader for its message count on a new connection, because a follower's statistics lag.
func (s *server) countAtLeader(ctx context.Context) (int64, error) {
	leader := *s
	leader.viaFollower = false

	conn, err := leader.dial(ctx)
	if err != nil {
		return 0, err
	}
	defer conn.Close()

	return conn.Count()
}

// checkCount returns an error unless the server counts want messages of this load in its protocol's statistics. If the
// server has an HTTP port, and the load has one shared queue or one session, it also checks that queue's count there.
func (l *load) checkCount(ctx context.Context, want int64) error {
	if err := l.checkProtocolCount(ctx, want); err != nil {
		return err
	}

	usesSeveralQueues := l.layout != oneQueue && len(l.sessions) > 1
	if l.admin == "" || usesSeveralQueues {
		return nil
	}

	queue := string(l.sessions[0].currentKey)
	got, err := l.queueItems(ctx, queue)
	if err != nil {
		return err
	}
	if got != want {
		return fmt.Errorf("/api/v1/queues counts %d messages, %d are there", got, want)
	}
	return nil
}

// checkProtocolCount returns an error unless the server's statistics count want messages more than when the load was
// opened. JetStream gets up to five seconds to reach that count.
func (l *load) checkProtocolCount(ctx context.Context, want int64) error {
	deadline := time.Now().Add(5 * time.Second)
	for {
		got, err := l.count(ctx)
		if err != nil {
			return err
		}
		if got == l.initialCount+want {
			return nil
		}

		countMayLag := l.protocol == "jetstream" // It removes a message shortly after confirming its ack.
		if !countMayLag || time.Now().After(deadline) {
			return fmt.Errorf("the server counts %d messages, %d are there", got-l.initialCount, want)
		}
		if err := sleep(ctx, 20*time.Millisecond); err != nil {
			return err
		}
	}
}

// queueItems asks the HTTP port how many messages a queue has; 0 if there is no such queue.
func (s *server) queueItems(ctx context.Context, queue string) (int64, error) {
	path := "/api/v1/queues?limit=1&prefix=" + url.QueryEscape(queue)
	page, _, err := getJSON[queuesPage](ctx, s, path)
	if err != nil {
		return 0, err
	}

	// The search is by prefix, so it may have found another queue.
	if len(page.Queues) == 0 || page.Queues[0].Name != queue {
		return 0, nil
	}
	return page.Queues[0].Items, nil
}

// clientAddr returns the address to which the measured clients connect.
func (s *server) clientAddr() string {
	if s.viaFollower {
		return s.otherNodes[0].addr
	}
	return s.addr
}

// dial opens a client connection in the server's protocol.
func (s *server) dial(ctx context.Context) (client.Conn, error) {
	if s.protocol == "rabbitmq" {
		conn, err := client.DialRabbitMQ(ctx, s.addr)
		if err == nil {
			err = conn.SetPrefetch(int(s.prefetch()))
		}
		return client.Conn{Protocol: conn}, err
	}
	if s.secure {
		return s.dialSecure(ctx)
	}

	conn, err := client.Dial(ctx, s.protocol, s.clientAddr())
	if err != nil {
		return conn, err
	}

	if s.clustered && s.isRedis() {
		conn = client.WithReplicas(conn, clusterSize/2) // a majority, with the primary
	}
	return conn, nil
}
