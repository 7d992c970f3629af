//go:build e2e

package system

import (
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// countModel is a queue of which only its length is known.
var countModel = porcupine.Model{
	Init: func() any { return 0 },
	Step: func(state, input, output any) (bool, any) {
		length := state.(int)
		if change := input.(int); change != 0 {
			return true, length + change
		}
		return output.(int) == length, length
	},
	DescribeOperation: func(input, output any) string { return fmt.Sprintf("%+d: %v", input, output) },
}

// operations are what clients have done to the length of a queue: 1, an enqueue; -1, an ack; 0, a look.
type operations struct {
	mu   sync.Mutex
	list []porcupine.Operation
}

// do notes an operation. One that was not answered may have happened or not, at any time from its beginning on.
func (o *operations) do(client, change int, fn func() (length int, err error)) error {
	call := time.Now().UnixNano()
	length, err := fn()
	end := time.Now().UnixNano()
	if err != nil {
		if change == 0 {
			return err
		}
		end = 1 << 62
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.list = append(o.list, porcupine.Operation{ClientId: client, Input: change, Call: call, Output: length, Return: end})
	return err
}

// TestClusterCounts: with -sync always the length of a queue changes with each enqueue and ack at once, for all, whichever server is asked, while
// leaders are paused and killed.
func TestClusterCounts(t *testing.T) {
	t.Parallel()
	c := startMembers(t, append(hasty, "-sync", "always")...)
	for i := range testmode.Size(10, 1) {
		c.counts(fmt.Sprint("paused", i), func() {
			m := c.leader()
			m.pause()
			c.leader()
			time.Sleep(200 * time.Millisecond) // the new one works
			m.wake()
		})
		c.counts(fmt.Sprint("killed", i), func() {
			m := c.leader()
			m.Kill()
			c.leader()
			m.start()
		})
	}
}

// counts has clients work with a queue, and look how long it is, during a fault, and verifies what they were told.
func (c *members) counts(queue string, fault func()) {
	c.t.Helper()
	var o operations
	var clients sync.WaitGroup
	var ended atomic.Bool
	enqueue := func(client *clusterClient) (int, error) {
		return 0, client.expect("STORED", "set "+queue+" 0 0 1\r\nx\r\n")
	}
	ack := func(client *clusterClient) (int, error) {
		return 0, client.expect("DELETED", fmt.Sprintf("delete %s/id=%d\r\n", queue, client.Receipt))
	}
	look := func(client *clusterClient) (int, error) { return c.count(client.to, queue) }
	for i, kind := range []struct {
		change int
		do     func(*clusterClient) (int, error)
	}{{1, enqueue}, {1, enqueue}, {-1, ack}, {-1, ack}, {0, look}, {0, look}} {
		clients.Go(func() {
			client := c.client(uint64(i))
			for !ended.Load() {
				time.Sleep(time.Duration(client.rng.IntN(10)) * time.Millisecond) // longer histories take longer to verify
				if !client.connect() {
					continue
				}
				err := error(nil)
				if kind.change < 0 {
					err = client.reserveOne(queue)
				}
				if err == nil {
					err = o.do(i, kind.change, func() (int, error) { return kind.do(client) })
				}
				if err != nil && !errors.Is(err, errNoMessage) {
					client.hangUp(err)
				}
			}
			if client.Conn != nil {
				client.hangUp(nil)
			}
		})
	}
	time.Sleep(200 * time.Millisecond) // work before the fault, and behind it
	fault()
	time.Sleep(200 * time.Millisecond)
	ended.Store(true)
	clients.Wait()
	result, info := porcupine.CheckOperationsVerbose(countModel, o.list, harness.Timeout)
	c.t.Logf("%s: %d operations: %s", queue, len(o.list), result)
	if result == porcupine.Unknown {
		c.t.Errorf("%s: the history could not be checked within %v", queue, harness.Timeout)
	}
	if result == porcupine.Illegal {
		path := filepath.Join(c.k.dir, queue+".html")
		c.t.Errorf("%s: no order of the operations explains the lengths that clients were told; see %s (%v)", queue, path, porcupine.VisualizePath(countModel, info, path))
	}
}

var errNoMessage = errors.New("the queue is empty")

// reserveOne takes a message, which the connection holds then, and sets c.Receipt.
func (c *clusterClient) reserveOne(queue string) error {
	if err := c.send("gets %s/t=50\r\n", queue); err != nil {
		return err
	}
	_, receipt, ok, err := c.Value()
	if err == nil && !ok {
		return errNoMessage
	}
	c.Receipt = receipt
	return err
}

// expect sends a command whose answer must be this one.
func (c *clusterClient) expect(want, command string) error {
	err := c.send("%s", command)
	if err != nil {
		return err
	}
	answer, err := c.Line()
	if err == nil && answer != want {
		return errors.New(answer)
	}
	return err
}
