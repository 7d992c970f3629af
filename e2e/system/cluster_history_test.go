//go:build e2e

package system

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// history is what clients of a cluster have sent, and were told.
type history struct {
	mu       sync.Mutex
	messages map[string]*sentMessage // by body
	receipts map[uint64]bool
	lostGets map[string]int // by queue: gets without an answer, which may have taken a message
	errs     []error
	answers  map[string]int // errors, and how often
	acks     int
	again    int
}

// sentMessage is a message that a producer has sent.
type sentMessage struct {
	body, queue   string
	producer, seq int
	sent, stored  time.Time // stored is zero if the answer was not STORED
	handouts      []*handout
}

// handout is one delivery of a message.
type handout struct {
	receipt       uint64
	called, taken time.Time // when the get was sent, and answered
	acking        time.Time // when the ack was sent
	over          time.Time // when the client knew that it had the message no longer
	how           handoutEnd
}

// handoutEnd says how a client's hold on a message has ended.
type handoutEnd int

const (
	holds    handoutEnd = iota
	released            // the client has hung up
	lost                // the connection has ended, or the ack was refused: it may be acked or not
	done                // DELETED
)

func newHistory() *history {
	return &history{messages: make(map[string]*sentMessage), receipts: make(map[uint64]bool), lostGets: make(map[string]int), answers: make(map[string]int)}
}

func (h *history) wrong(format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.errs = append(h.errs, fmt.Errorf(format, args...))
}

// refused notes an answer that is an error.
func (h *history) refused(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.answers[err.Error()]++
}

func (h *history) sends(queue string, producer, seq int) *sentMessage {
	m := &sentMessage{queue: queue, producer: producer, seq: seq, sent: time.Now()}
	m.body = fmt.Sprintf("%s %d %d %s", queue, producer, seq, strings.Repeat("x", 100))
	h.mu.Lock()
	defer h.mu.Unlock()
	h.messages[m.body] = m
	return m
}

func (h *history) stored(m *sentMessage) {
	h.mu.Lock()
	defer h.mu.Unlock()
	m.stored = time.Now()
}

func (h *history) lostGet(queue string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lostGets[queue]++
}

func (h *history) delivered(queue, body string, receipt uint64, called time.Time) *handout {
	h.mu.Lock()
	defer h.mu.Unlock()
	m := h.messages[body]
	switch {
	case m == nil:
		h.errs = append(h.errs, fmt.Errorf("invented or altered: a body of %d bytes, %.40q", len(body), body))
		return nil
	case m.queue != queue:
		h.errs = append(h.errs, fmt.Errorf("%.20q comes from queue %s", body, queue))
	case h.receipts[receipt]:
		h.errs = append(h.errs, fmt.Errorf("receipt %d was given twice", receipt))
	}
	h.receipts[receipt] = true
	d := &handout{receipt: receipt, called: called, taken: time.Now()}
	m.handouts = append(m.handouts, d)
	return d
}

// ended notes the end of a client's hold. For released it is called before the client hangs up.
func (h *history) ended(d *handout, how handoutEnd) {
	h.mu.Lock()
	defer h.mu.Unlock()
	d.over, d.how = time.Now(), how
	if how == done {
		h.acks++
	}
}

func (h *history) summary() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	stored := 0
	for _, m := range h.messages {
		if !m.stored.IsZero() {
			stored++
		}
	}
	return fmt.Sprintf("%d messages sent, %d stored, %d acked, %d of these came again; errors answered: %v", len(h.messages), stored, h.acks, h.again, h.answers)
}

// check finds what is wrong, after all queues were emptied. leads are the times at which a server began to lead. always: acks are
// answered when a majority has them.
func (h *history) check(leads []time.Time, always bool) []error {
	h.mu.Lock()
	defer h.mu.Unlock()
	errs := slices.Clone(h.errs)
	var stored []*sentMessage
	for _, m := range h.messages {
		if !m.stored.IsZero() {
			stored = append(stored, m)
		}
	}
	for _, m := range h.messages {
		if !m.stored.IsZero() && !slices.ContainsFunc(m.handouts, func(d *handout) bool { return d.how == done || d.how == lost }) {
			errs = append(errs, fmt.Errorf("%.20q was stored at %v and is lost: it was delivered %d times, and never acked", m.body, m.stored, len(m.handouts)))
		}
		// Receipts are given in order. A message may be read late, when it has gone back already because the connection ended.
		slices.SortFunc(m.handouts, func(a, b *handout) int { return cmp.Compare(a.receipt, b.receipt) })
		for i, d := range m.handouts {
			if i == 0 {
				continue
			}
			if err := h.twice(m.handouts[i-1], d, stored, leads, always); err != nil {
				errs = append(errs, fmt.Errorf("%.20q: %w", m.body, err))
			}
		}
	}
	return append(errs, h.order(stored)...)
}

// logMargin is how much later than a server leads its log may say so.
const logMargin = 50 * time.Millisecond

// twice says what is wrong with a delivery that follows another one of the same message.
//
// An ack that was answered may be lost with the leader that has answered it. But the records of one leader are in one order: if it has
// stored a message that was sent after the ack was answered, then a majority has the ack, too.
func (h *history) twice(first, again *handout, stored []*sentMessage, leads []time.Time, always bool) error {
	if first.how == lost || first.how == released && first.over.Before(again.taken) {
		return nil
	}
	since := first.taken
	if first.how == done {
		since = first.acking // its reply may be read after the next election
		h.again++
	}
	next := slices.IndexFunc(leads, func(at time.Time) bool { return at.Add(logMargin).After(since) })
	if next < 0 || leads[next].After(again.taken) {
		return fmt.Errorf("delivered at %v, %s at %v, and delivered again at %v; no other server has begun to lead in between", first.taken, first.how, first.over, again.taken)
	}
	if first.how != done {
		return nil
	}
	if always {
		return fmt.Errorf("acked at %v with -sync always, and delivered again at %v", first.over, again.taken)
	}
	for _, m := range stored {
		if m.sent.After(first.over) && m.stored.Before(leads[next].Add(-logMargin)) {
			return fmt.Errorf("acked at %v, and delivered again at %v, although its leader has stored a later message before the next one led from %v on",
				first.over, again.taken, leads[next])
		}
	}
	return nil
}

func (o handoutEnd) String() string { return []string{"held", "released", "lost", "acked"}[o] }

// order finds messages of one producer whose first delivery was asked for after a later one of its messages had come. A get without
// an answer may have taken a message, which is late then.
func (h *history) order(stored []*sentMessage) (errs []error) {
	late := make(map[string]int)
	byProducer := make(map[int][]*sentMessage)
	for _, m := range stored {
		if len(m.handouts) > 0 {
			byProducer[m.producer] = append(byProducer[m.producer], m)
		}
	}
	for _, list := range byProducer {
		slices.SortFunc(list, func(a, b *sentMessage) int { return b.seq - a.seq }) // the last comes first
		earliest := list[0].handouts[0].taken                                       // of those that were sent later
		for _, m := range list {
			first := m.handouts[0]
			if earliest.Before(first.called) {
				if late[m.queue]++; late[m.queue] > h.lostGets[m.queue] {
					errs = append(errs, fmt.Errorf("%.20q was first asked for at %v, behind a later one that had come at %v", m.body, first.called, earliest))
				}
			}
			if first.taken.Before(earliest) {
				earliest = first.taken
			}
		}
	}
	return errs
}

// TestHistory is a test of the test: it must see what it is there for, and nothing else.
func TestHistory(t *testing.T) {
	begin := time.Now()
	at := func(ms int) time.Time { return begin.Add(time.Duration(ms) * time.Millisecond) }
	message := func(seq, sent, stored int, handouts ...*handout) *sentMessage {
		m := &sentMessage{queue: "a", seq: seq, body: fmt.Sprint("a 0 ", seq), sent: at(sent), handouts: handouts}
		if stored > 0 {
			m.stored = at(stored)
		}
		return m
	}
	take := func(called, taken, over int, how handoutEnd) *handout {
		return &handout{called: at(called), taken: at(taken), acking: at(taken), over: at(over), how: how}
	}
	for _, tt := range []struct {
		name     string
		leads    []int
		always   bool
		messages []*sentMessage
		want     string
	}{
		{"all is well", nil, false, []*sentMessage{message(1, 1, 2, take(3, 4, 5, released), take(5, 6, 7, done))}, ""},
		{"never stored, never seen", nil, false, []*sentMessage{message(1, 1, 0)}, ""},
		{"lost", nil, false, []*sentMessage{message(1, 1, 2)}, "is lost"},
		{"lost after a release", nil, false, []*sentMessage{message(1, 1, 2, take(3, 4, 5, released))}, "is lost"},
		{"held twice", nil, false, []*sentMessage{message(1, 1, 2, take(3, 4, 9, done), take(5, 6, 7, lost))}, "no other server"},
		{"held twice by an old leader", []int{500}, false, []*sentMessage{message(1, 1, 2, take(3, 1000, 1009, done), take(5, 1005, 1007, lost))}, "no other server"},
		{"again after a failover", []int{500}, false, []*sentMessage{message(1, 1, 2, take(3, 4, 5, done), take(600, 601, 602, done))}, ""},
		{"the reply to the ack is read after the failover", []int{500}, false, []*sentMessage{message(1, 1, 2, take(3, 4, 700, done), take(600, 601, 602, done))}, ""},
		{"again with -sync always", []int{500}, true, []*sentMessage{message(1, 1, 2, take(3, 4, 5, done), take(600, 601, 602, done))}, "-sync always"},
		{"again although a majority had the ack", []int{500}, false, []*sentMessage{message(1, 1, 2, take(3, 4, 5, done), take(600, 601, 602, done)),
			message(2, 6, 7, take(603, 604, 605, done))}, "a later message"},
		{"out of order", nil, false, []*sentMessage{message(1, 1, 2, take(10, 11, 12, done)), message(2, 3, 4, take(5, 6, 7, done))}, "behind a later one"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newHistory()
			for _, m := range tt.messages {
				h.messages[m.body] = m
			}
			var leads []time.Time
			for _, ms := range tt.leads {
				leads = append(leads, at(ms))
			}
			errs := h.check(leads, tt.always)
			if tt.want == "" && len(errs) > 0 {
				t.Errorf("got %v, want no errors", errs)
			}
			if tt.want != "" && (len(errs) != 1 || !strings.Contains(errs[0].Error(), tt.want)) {
				t.Errorf("got %v, want one error with %q", errs, tt.want)
			}
		})
	}
}
