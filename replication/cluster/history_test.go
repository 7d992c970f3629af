package cluster_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	records "qserver/storage/queue"
	"qserver/storage/settings"
)

// history is what clients were told, and checks that it can be true.
type history struct {
	t *testing.T

	mu     sync.Mutex
	sent   map[string]bool   // true: answered, so it must not be lost
	taken  map[string]bool   // true: the ack was answered
	last   map[string]int    // by client and queue: the last message that was delivered for the first time
	newest map[string]uint64 // by message: the latest leader that has delivered it, by the record with which it began to lead
	leads  map[uint64]bool
	again  int  // acked messages that were delivered again
	strict bool // that must not happen
}

func newHistory(t *testing.T, strict bool) *history {
	return &history{t: t, sent: make(map[string]bool), taken: make(map[string]bool), last: make(map[string]int), newest: make(map[string]uint64), leads: make(map[uint64]bool), strict: strict}
}

// load is a group's clients.
type load struct {
	*history
	g    *group
	stop chan struct{}
	once sync.Once
	wg   sync.WaitGroup
}

// load starts clients: two enqueue to each of two queues, and one takes from each.
func (g *group) load() *load {
	l := &load{history: newHistory(g.t, g.sync == storage.SyncAlways), g: g, stop: make(chan struct{})}
	g.t.Cleanup(l.halt)
	interval, large := testmode.Size(5*time.Millisecond, 40*time.Millisecond), testmode.Size(1<<20, 300<<10)
	cycle, poll := testmode.Size(200, 76), testmode.Size(time.Millisecond, 10*time.Millisecond)
	for i := range 4 {
		l.wg.Go(func() { l.enqueue(i, interval, cycle, large) })
	}
	for i := range 2 {
		l.wg.Go(func() { l.take(i, poll) })
	}
	return l
}

func queueName(i int) []byte { return fmt.Appendf(nil, "q%d", i%2) }

// until calls fn with a session on the leader again and again, until the load is stopped. After an error it looks for the leader again.
func (l *load) until(fn func(*storage.Store, *storage.Session) error) {
	for {
		var store *storage.Store
		for _, m := range l.g.all {
			if node, s := m.now(); node != nil && node.Leads() {
				store = s
			}
		}
		if store != nil {
			c := store.NewSession()
			for err := error(nil); err == nil; {
				select {
				case <-l.stop:
					c.Close()
					return
				default:
				}
				err = fn(store, c)
			}
			c.Close()
		}
		select {
		case <-l.stop:
			return
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// enqueue sends a message at every interval. One in each cycle of messages is padded with large bytes.
func (l *load) enqueue(client int, interval time.Duration, cycle, large int) {
	n := 0
	l.until(func(_ *storage.Store, c *storage.Session) error {
		time.Sleep(interval)
		body := fmt.Sprintf("%d %d", client, n)
		n++
		l.mu.Lock()
		l.sent[body] = false
		l.mu.Unlock()
		content := []byte(body)
		if n%cycle == cycle/4 { // its records are several entries of raft's log
			content = append(content, bytes.Repeat([]byte(" "), large)...)
		}
		_, err := c.Enqueue(queueName(client), storage.PutRequest{Body: content, Priority: storage.DefaultPriority})
		if err == nil {
			err = c.Commit()
		}
		if err == nil {
			l.mu.Lock()
			l.sent[body] = true
			l.mu.Unlock()
		}
		return err
	})
}

func (l *load) take(queue int, poll time.Duration) {
	l.until(func(s *storage.Store, c *storage.Session) error {
		d, ok, err := c.Reserve(queueName(queue), storage.ReserveOptions{})
		if err == nil {
			err = c.Commit()
		}
		if err != nil || !ok {
			time.Sleep(poll)
			return err
		}
		body := string(bytes.TrimSpace(d.Body))
		l.delivered(s, queue, body)
		if d.ID%8 == 0 && d.Deliveries == 0 {
			back := records.Report{Cause: records.CauseFailed, Position: settings.PositionBack, Error: []byte("try later")}
			return errors.Join(c.End(queueName(queue), storage.Pick{}, back), c.Commit())
		}
		if err := c.Ack(queueName(queue), storage.Pick{}); err != nil {
			return err
		}
		if err := c.Commit(); err != nil {
			return err
		}
		l.mu.Lock()
		l.taken[body] = true
		l.mu.Unlock()
		return nil
	})
}

// delivered notes a delivery whose answer has gone out.
func (l *load) delivered(s *storage.Store, queue int, body string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	epochs := s.Epochs()
	leader := epochs[len(epochs)-1].LSN
	l.leads[leader] = true
	if newest, ok := l.newest[body]; ok && leader < newest {
		l.t.Errorf("%q was delivered by an old leader after a new one had delivered it", body)
	}
	l.newest[body] = max(l.newest[body], leader)
	acked, seen := l.taken[body]
	if _, sent := l.sent[body]; !sent {
		l.t.Errorf("%q was delivered, and nobody has sent it", body)
	}
	if acked {
		if l.again++; l.strict {
			l.t.Errorf("%q was delivered again after its ack", body)
		}
	}
	if seen {
		return
	}
	l.taken[body] = false
	var client, n int
	fmt.Sscanf(body, "%d %d", &client, &n)
	key := fmt.Sprint(client)
	if last, ok := l.last[key]; ok && n < last {
		l.t.Errorf("%q came after %d of the same client", body, last)
	}
	l.last[key] = n
}

func (l *load) halt() {
	l.once.Do(func() { close(l.stop) })
	l.wg.Wait()
}

// end stops the clients, and checks that what is missing is there.
func (l *load) end() {
	l.t.Helper()
	l.halt()
	_, store := l.g.leader().now()
	c := store.NewSession()
	defer c.Close()
	left := 0
	for i := range 2 {
		for {
			d, ok, err := c.Reserve(queueName(i), storage.ReserveOptions{})
			if err == nil && ok {
				err = c.Commit()
			}
			if err != nil {
				l.t.Fatal(err)
			}
			if !ok {
				break
			}
			left++
			l.delivered(store, i, string(bytes.TrimSpace(d.Body)))
		}
	}
	answered, lost := 0, []string{}
	for body, stored := range l.sent {
		if stored {
			answered++
		}
		if _, taken := l.taken[body]; stored && !taken {
			lost = append(lost, body)
		}
	}
	if len(lost) > 0 {
		slices.Sort(lost)
		l.t.Errorf("%d messages are lost: %s", len(lost), strings.Join(lost[:min(10, len(lost))], ", "))
	}
	if answered == 0 {
		l.t.Error(errors.New("nothing was stored"))
	}
	l.t.Logf("%d messages were stored, %d are left, %d were delivered again after their ack; %d leaders", answered, left, l.again, len(l.leads))
}
