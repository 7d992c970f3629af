package access

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"
)

// Passwords verifies credentials for a Checker. Implementations must be safe for concurrent use.
type Passwords interface {
	// Remembers quickly reports whether the credentials are known to be correct. If not, Verify decides.
	Remembers(user, password string) bool

	// Verify reports whether the password is the user's. It may compute a slow hash, and must take as long for an
	// unknown user. It returns false if it gives up because ctx is done.
	Verify(ctx context.Context, user, password string) bool
}

const (
	maxGuesses = 4           // concurrent guesses for one user name from one address
	maxWaiting = 64          // logins that may wait for a slot; more may wait unless wrong logins hold every slot
	maxHashing = 4           // logins from one address whose password is being verified
	penalty    = time.Second // how long a wrong login takes beyond the verification

	longestWait = maxWaiting / maxGuesses * penalty // how long the last of maxWaiting logins waits behind wrong ones
)

// ErrTooManyLogins is returned by Check when too many logins of the same name wait behind wrong ones.
var ErrTooManyLogins = errors.New("too many logins at a time")

// Checker verifies logins and throttles password guessing. It is safe for concurrent use. Each pair of address and
// user name has four slots. A login needs one while it is verified, and a wrong login keeps it for another second.
// Credentials that are remembered as correct need no slot, so workers with an old password do not lock out the
// others.
//
// Disconnecting before the response does not speed up guessing: the guess keeps its slot, and after many such
// guesses even remembered credentials must wait for one.
//
// Response times do not reveal whether a user exists, because unknown names are treated like all others.
//
// A Checker is safe for concurrent use, and holds no lock during calls to Passwords.
type Checker struct {
	Passwords Passwords

	mu     sync.Mutex // guards the map and the counts of each queue
	queues map[loginSource]*loginQueue
}

// loginSource identifies the logins that share a queue: those from one address, for one user or for all users.
type loginSource struct {
	address, user string
	allUsers      bool
}

// loginQueue limits how many logins of one source are checked at once. Checker.mu guards all fields except slots.
type loginQueue struct {
	slots             chan struct{} // semaphore with an element for each slot in use
	logins            int           // logins that run or wait
	abandoned         int           // logins abandoned by their clients within the last longestWait
	penalized         int           // running logins that serve their penalty
	allSlotsPenalized chan struct{} // closed while penalized is maxGuesses
}

// queueOverflow is given to a login that finds maxWaiting others waiting, and is nil for any other login. It is closed,
// which refuses the login, only once wrong logins hold every slot, because until then the waiting ones may all be
// correct.
type queueOverflow <-chan struct{}

// Check reports whether the credentials are correct, and slows down password guessing. Logins with the same address and
// user name queue for one of maxGuesses slots. A wrong login keeps its slot for an extra second.
//
// Check returns ErrTooManyLogins if the queue is full and wrong logins hold every slot. It returns the error of ctx if
// that ends first.
func (c *Checker) Check(ctx context.Context, address, user, password string) (correct bool, err error) {
	from := loginSource{address: clientNetwork(address), user: user}

	queue, overflow := c.joinQueue(from, maxGuesses)
	defer c.leaveQueue(from, queue)

	// Credentials that were verified earlier need no slot, as long as the queue is short.
	queueIsFull := overflow != nil
	canSkipQueue := !queueIsFull && c.mayBypass(queue)
	if canSkipQueue && c.Passwords.Remembers(user, password) {
		return true, nil
	}

	err = queue.acquireSlot(ctx, overflow)
	if err == ErrTooManyLogins {
		return false, err // even for a correct password, which a quick success would reveal
	}
	if err != nil {
		// The login keeps counting toward the queue's length for a while. Otherwise a guesser could hang up whenever
		// success is not immediate, and try again.
		c.noteAbandoned(from, queue)
		return false, err
	}

	return c.verifyAndReleaseSlot(ctx, from, queue, password)
}

// verifyAndReleaseSlot checks a password. The caller must have acquired one of q's slots, which limit concurrent
// guesses. A correct password releases the slot at once. A wrong one delays both the release and the result by the
// penalty. The only error is that of ctx.
func (c *Checker) verifyAndReleaseSlot(
	ctx context.Context, from loginSource, q *loginQueue, password string,
) (correct bool, err error) {
	correct, err = c.verify(ctx, from.address, from.user, password)
	if correct {
		q.releaseSlot()
		return true, nil
	}

	// A timer releases the slot of a failed login, so a client gains nothing by leaving before the delayed response.
	c.releaseSlotAfterPenalty(q)
	if err != nil { // ctx has ended, so the client is no longer waiting
		c.noteAbandoned(from, q)
		return false, err
	}

	select {
	case <-time.After(penalty):
	case <-ctx.Done():
		c.noteAbandoned(from, q)
	}
	return false, nil
}

// releaseSlotAfterPenalty releases the slot of a wrong login after the penalty.
func (c *Checker) releaseSlotAfterPenalty(q *loginQueue) {
	c.mu.Lock()
	defer c.mu.Unlock()

	q.penalized++
	if q.penalized == maxGuesses {
		close(q.allSlotsPenalized) // wakes and refuses the logins that found the queue full
	}

	time.AfterFunc(penalty, func() {
		c.mu.Lock()
		defer c.mu.Unlock()

		if q.penalized == maxGuesses {
			q.allSlotsPenalized = make(chan struct{}) // a slot becomes free, so stop refusing logins
		}
		q.penalized--
		q.releaseSlot()
	})
}

// mayBypass reports whether q is short enough for remembered credentials to bypass it. Recently abandoned logins count
// too, or a guesser could hang up whenever the response is not immediate, and try again. It takes c.mu.
func (c *Checker) mayBypass(q *loginQueue) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return q.logins+q.abandoned <= maxGuesses+maxWaiting
}

// noteAbandoned counts an abandoned login against q for longestWait, the time that it might have had to wait. It takes
// c.mu.
func (c *Checker) noteAbandoned(source loginSource, q *loginQueue) {
	c.mu.Lock()
	defer c.mu.Unlock()

	q.abandoned++
	time.AfterFunc(longestWait, func() {
		c.mu.Lock()
		defer c.mu.Unlock()

		q.abandoned--
		c.forgetLocked(source, q)
	})
}

// verify calls Passwords.Verify, for at most maxHashing logins of one address at a time.
func (c *Checker) verify(ctx context.Context, address, user, password string) (correct bool, err error) {
	from := loginSource{address: address, allUsers: true}
	hashing, _ := c.joinQueue(from, maxHashing)
	defer c.leaveQueue(from, hashing)

	if err := hashing.acquireSlot(ctx, nil /* wait even if the queue is full */); err != nil {
		return false, err
	}
	defer hashing.releaseSlot()

	if c.Passwords.Verify(ctx, user, password) {
		return true, nil
	}
	return false, ctx.Err()
}

// joinQueue adds a login to the queue of source, which it creates with limit slots if needed. It takes c.mu, and the
// caller must call leaveQueue later.
//
// overflow is nil unless the queue is full. It is a channel that closes once wrong logins hold every slot, which tells
// acquireSlot to refuse this login.
func (c *Checker) joinQueue(source loginSource, limit int) (q *loginQueue, overflow queueOverflow) {
	c.mu.Lock()
	defer c.mu.Unlock()

	q = c.queues[source]
	if q == nil {
		if c.queues == nil {
			c.queues = make(map[loginSource]*loginQueue)
		}
		q = &loginQueue{slots: make(chan struct{}, limit), allSlotsPenalized: make(chan struct{})}
		c.queues[source] = q
	}

	q.logins++
	if q.logins > limit+maxWaiting {
		return q, q.allSlotsPenalized
	}
	return q, nil
}

// leaveQueue removes a login that joinQueue added to q, and deletes q if it is no longer needed.
func (c *Checker) leaveQueue(source loginSource, q *loginQueue) {
	c.mu.Lock()
	defer c.mu.Unlock()

	q.logins--
	c.forgetLocked(source, q)
}

// forgetLocked deletes q if it has no active or recently abandoned logins. The caller must hold c.mu.
func (c *Checker) forgetLocked(source loginSource, q *loginQueue) {
	if q.logins == 0 && q.abandoned == 0 {
		delete(c.queues, source)
	}
}

// acquireSlot waits for a slot, in order of arrival. If it returns nil, the caller must release the slot with
// releaseSlot.
func (q *loginQueue) acquireSlot(ctx context.Context, overflow queueOverflow) error {
	select {
	case q.slots <- struct{}{}:
		return nil
	case <-overflow:
		return ErrTooManyLogins
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (q *loginQueue) releaseSlot() { <-q.slots }

// clientNetwork returns the part of an address that a client cannot vary: all of an IPv4 address, or the first 64 bits
// of an IPv6 address. Any other string is returned unchanged.
func clientNetwork(address string) string {
	addr, err := netip.ParseAddr(address)
	if err != nil {
		return address
	}

	addr = addr.Unmap().WithZone("")
	if addr.Is4() {
		return addr.String()
	}

	const ipv6NetworkBits = 64
	prefix, err := addr.Prefix(ipv6NetworkBits)
	if err != nil {
		return address
	}
	return prefix.String()
}
