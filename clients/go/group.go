package qserver

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"unicode/utf8"
)

const (
	maxName    = 128 // bytes of a group name or job key
	namePrefix = 23  // characters of a longer name that are kept before its hash
)

// GroupLimit is how many of a group's messages may be reserved at once: a positive number, or one of the constants.
// The zero value selects the queue's setting.
type GroupLimit int

// The limits that are not numbers.
const (
	Unlimited GroupLimit = -1
	Ordered   GroupLimit = -2 // one at a time and in order, also across retries
)

// String returns the limit as the server names it.
func (l GroupLimit) String() string {
	switch l {
	case Unlimited:
		return "none"
	case Ordered:
		return "ordered"
	}
	return strconv.Itoa(int(l))
}

// groupOptions validates the message's group, key and group limit, and formats them as options such as "group=acme".
func (m Message) groupOptions() ([]string, error) {
	switch {
	case !utf8.ValidString(m.Group), !utf8.ValidString(m.Key):
		return nil, invalid("group %q, key %q: expected UTF-8 text", m.Group, m.Key)
	case m.GroupLimit < Ordered:
		return nil, invalid("group limit %d: expected a positive number, Ordered or Unlimited", m.GroupLimit)
	}

	var options []string
	if m.Group != "" {
		options = append(options, "group="+encodeName(m.Group))
	}
	if m.Key != "" {
		options = append(options, "key="+encodeName(m.Key))
	}
	if m.GroupLimit != 0 {
		options = append(options, "group_limit="+m.GroupLimit.String())
	}
	return options, nil
}

// encodeName percent-encodes a group name or job key, and shortens a long one to a prefix and a hash. The client
// packages of all languages produce the same result.
func encodeName(name string) string {
	if len(name) > maxName {
		sum := sha256.Sum256([]byte(name))
		prefix := string([]rune(name)[:namePrefix])
		name = fmt.Sprintf("%s~%x", prefix, sum[:sha256.Size/2])
	}
	return url.PathEscape(name)
}

// Add enqueues a message unless an unfinished one has its key, and reports whether it is stored.
func (c *Client) Add(ctx context.Context, msg Message) (bool, error) {
	stored, err := c.AddMany(ctx, []Message{msg})
	if bulk, ok := errors.AsType[*BulkError](err); ok {
		return false, fmt.Errorf("add to %q: %w", msg.Queue, bulk.Errors[0])
	}
	return stored[0], err
}

// AddMany enqueues messages in order, but skips each one whose key an unfinished message already has. It reports for
// each message whether it is stored.
//
// Skipping is not an error. If a message fails for another reason, the error is a [*BulkError], which lists the skipped
// messages as [ErrKeyTaken].
func (c *Client) AddMany(ctx context.Context, messages []Message) ([]bool, error) {
	const unique = true
	_, errs := c.enqueueAll(ctx, messages, unique)

	stored := make([]bool, len(errs))
	for i, err := range errs {
		stored[i] = err == nil
	}
	return stored, bulkError(errs)
}

// Cancel deletes the waiting message that has this key, and reports whether there was one. It is never repeated once it
// may have taken effect, because that could delete a newer message.
func (c *Client) Cancel(ctx context.Context, queue, key string) (bool, error) {
	return c.cancel(ctx, queue, key)
}

// CancelRunning is like [Client.Cancel], but also deletes a running job that has the key. It does not wait for the
// handler, whose context ends within a third of its worker's lease.
func (c *Client) CancelRunning(ctx context.Context, queue, key string) (bool, error) {
	return c.cancel(ctx, queue, key, "running")
}

func (c *Client) cancel(ctx context.Context, queue, key string, options ...string) (bool, error) {
	if key == "" || !utf8.ValidString(key) {
		return false, invalid("key %q: expected UTF-8 text of at least one character", key)
	}

	options = append([]string{"key=" + encodeName(key)}, options...)
	req, err := c.config.newRequest(verbDelete, queue, noFlags, nil, options...)
	if err != nil {
		return false, err
	}

	reply, err := c.roundTripOnce(ctx, req)
	if err != nil {
		return false, fmt.Errorf("cancel %q in %q: %w", key, queue, err)
	}
	return reply.code == codeOK, nil
}
