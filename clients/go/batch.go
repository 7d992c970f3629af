package qserver

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"
	"unicode/utf8"
)

// Batch describes a batch to open. The server enqueues its callback once the batch is no longer open and all its
// members have ended. Only Queue is required. See also [Kind.Callback].
type Batch struct {
	Queue    string // Queue, Body, Priority and Trace are the callback's, as in a [Message]
	Body     []byte // up to 64 KiB
	Priority *uint32
	Trace    string

	Name string        // up to 128 bytes without spaces, colons, slashes or commas; the default is random
	Idle time.Duration // the server aborts the open batch if no job joins for this long; the default is an hour

	err error // why Kind.Callback could not make the callback
}

// BatchStatus is the progress of a batch, or its final result.
type BatchStatus struct {
	Batch     string `json:"batch"` // the reference, QUEUE:NAME
	ID        uint64 `json:"id"`    // never reused, unlike the name
	State     string `json:"state"` // "open", "closed" or "aborted"
	Total     int64  `json:"total"` // the sum of the next four
	Pending   int64  `json:"pending"`
	Done      int64  `json:"done"`
	Dead      int64  `json:"dead"`
	Removed   int64  `json:"removed"`   // expired, purged, deleted, replaced or canceled
	Succeeded bool   `json:"succeeded"` // the batch is closed, and every member was acked
	OpenedMS  int64  `json:"opened_ms"` // Unix time in milliseconds

	// Canceled tells [Client.CancelBatch] from a mere abort.
	Canceled bool `json:"canceled,omitempty"`
}

// OpenBatch opens a batch, and returns its reference, QUEUE:NAME. Set that as the Batch of each member's [Message], and
// then call [Client.CloseBatch]. The error is [ErrBatchExists] if an unfinished batch of the queue has the name.
func (c *Client) OpenBatch(ctx context.Context, batch Batch) (string, error) {
	batch.Name = cmp.Or(batch.Name, rand.Text())
	req, err := c.openRequest(batch)
	if err != nil {
		return "", err
	}

	errs := make([]error, 1)
	c.enqueueChunk(ctx, []request{req}, make([]uint64, 1), errs)
	err = errs[0]
	if errors.Is(err, ErrKeyTaken) {
		err = ErrBatchExists
	}

	reference := batch.Queue + ":" + batch.Name
	if err != nil {
		return "", fmt.Errorf("open the batch %q: %w", reference, err)
	}
	return reference, nil
}

// openRequest formats the command that opens a batch. Its dedup ID keeps a resend from finding its own name taken.
func (c *Client) openRequest(batch Batch) (request, error) {
	if batch.err != nil {
		return request{}, batch.err
	}
	if err := checkBatchName(batch.Name); err != nil {
		return request{}, err
	}
	if batch.Idle < 0 {
		return request{}, invalid("negative Idle %v", batch.Idle)
	}

	var options []string
	if batch.Trace != "" {
		options = append(options, "trace="+batch.Trace)
	}
	options = append(options, "callback="+encodeName(batch.Name), "dedup="+rand.Text())
	if batch.Idle > 0 {
		options = append(options, durationOption("idle", batch.Idle))
	}
	if batch.Priority != nil {
		options = append(options, fmt.Sprint("pri=", *batch.Priority))
	}

	return c.config.newRequest(verbSet, batch.Queue, "ME" /* the mode "add" */, batch.Body, options...)
}

// CloseBatch says that all members have been added, so call it only after their enqueues have returned. Running members
// can still add more. The error is [ErrBatchAborted] if the batch was aborted, or [ErrNoBatch].
func (c *Client) CloseBatch(ctx context.Context, reference string) error {
	return c.endBatch(ctx, reference, "close")
}

// AbortBatch says that the producer has failed. The members still run, and the callback then reports no success. The
// error is [ErrNoBatch] if the batch has finished.
//
// The call goes on for up to 5 seconds once ctx has ended, because that is a common reason to abort.
func (c *Client) AbortBatch(ctx context.Context, reference string) error {
	ctx, cancel := outlast(ctx, gracePeriod)
	defer cancel()
	return c.endBatch(ctx, reference, "abort")
}

// CancelBatch aborts a batch, and cancels its members. The callback runs once they have stopped. A later join fails
// with [ErrBatchAborted] or, once the batch has finished, with [ErrNoBatch].
//
// The error is [ErrNoBatch] if the batch has finished. It is [ErrPermission] if the user may not clear some of the
// members' queues, which it names. The batch is then canceled in the other queues.
//
// The call outlasts ctx as [Client.AbortBatch] does.
func (c *Client) CancelBatch(ctx context.Context, reference string) error {
	ctx, cancel := outlast(ctx, gracePeriod)
	defer cancel()
	return c.endBatch(ctx, reference, "cancel")
}

// endBatch closes, aborts or cancels a batch. After a lost response, a missing batch is no error, because the earlier
// attempt may have let it finish.
func (c *Client) endBatch(ctx context.Context, reference, action string) error {
	req, err := c.config.batchRequest(verbDelete, reference, noFlags, action)
	if err != nil {
		return err
	}

	var reply response
	maybeApplied := false
	err = c.retryAsProducer(ctx, func(cn *conn) (err error) {
		if err := cn.ping(ctx); err != nil {
			return err
		}

		reply, err = cn.roundTrip(ctx, req)
		if !isFinal(err) && !reply.notExecuted() {
			maybeApplied = true
		}
		return err
	})

	if err == nil && reply.code != codeOK && !maybeApplied {
		err = ErrNoBatch
	}
	if err != nil {
		return fmt.Errorf("%s the batch %q: %w", action, reference, markUnknownIf(maybeApplied, err))
	}
	return nil
}

// BatchInfo returns a batch's progress, or nil if it has finished or was never opened.
func (c *Client) BatchInfo(ctx context.Context, reference string) (*BatchStatus, error) {
	req, err := c.config.batchRequest(verbGet, reference, "v" /* return the value */, "info")
	if err != nil {
		return nil, err
	}

	var reply response
	err = c.retryAsProducer(ctx, func(cn *conn) (err error) {
		reply, err = cn.roundTrip(ctx, req)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("look up the batch %q: %w", reference, err)
	}
	if reply.code != codeValue {
		return nil, nil
	}

	var status BatchStatus
	if err := json.Unmarshal(reply.body, &status); err != nil {
		return nil, fmt.Errorf("look up the batch %q: %w", reference, err)
	}
	status.Batch = strings.TrimPrefix(status.Batch, c.config.prefix)
	return &status, nil
}

// batchRequest formats a command for an existing batch.
func (c *config) batchRequest(verb, reference, flags, action string) (request, error) {
	queue, name, err := splitReference(reference)
	if err != nil {
		return request{}, err
	}
	return c.newRequest(verb, queue, flags, nil, "callback="+encodeName(name), action)
}

// joinOption formats the option that makes a message a member of a batch.
func (c *config) joinOption(reference string) (string, error) {
	queue, name, err := splitReference(reference)
	if err != nil {
		return "", err
	}

	queue, err = c.storedName(queue)
	if err != nil {
		return "", err
	}
	return "join=" + url.PathEscape(queue+":"+name), nil
}

// splitReference splits QUEUE:NAME at its last colon, because the queue's name may contain others.
func splitReference(reference string) (queue, name string, err error) {
	colon := strings.LastIndexByte(reference, ':')
	if colon < 0 {
		return "", "", invalid("batch %q: expected QUEUE:NAME, as OpenBatch returns it", reference)
	}

	queue, name = reference[:colon], reference[colon+1:]
	return queue, name, checkBatchName(name)
}

func checkBatchName(name string) error {
	hasSeparator := strings.ContainsFunc(name, isSeparator) || strings.ContainsAny(name, ":,")
	if name == "" || len(name) > maxName || !utf8.ValidString(name) || hasSeparator {
		return invalid("batch name %q: expected 1 to %d bytes of UTF-8 without spaces, colons, slashes or commas",
			name, maxName)
	}
	return nil
}
