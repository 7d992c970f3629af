package qserver

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// Counts is the number of a queue's messages in each state.
type Counts struct{ Ready, Reserved, Delayed, Dead int64 }

// Counts returns a queue's counts, which are zero if it does not exist.
func (c *Client) Counts(ctx context.Context, queue string) (Counts, error) {
	var counts Counts
	req, err := c.config.newRequest(verbDebug, queue, noFlags, nil)
	if err != nil {
		return counts, err
	}

	var reply response
	err = c.retryAsProducer(ctx, func(cn *conn) (err error) {
		reply, err = cn.roundTrip(ctx, req)
		return err
	})
	if err != nil {
		return counts, fmt.Errorf("count %q: %w", queue, err)
	}
	if reply.code == codeMiss { // no such queue
		return counts, nil
	}

	_, fields, _ := strings.Cut(reply.rest, " ") // skip the queue's name
	_, err = fmt.Sscanf(fields, "ready=%d reserved=%d delayed=%d dead=%d",
		&counts.Ready, &counts.Reserved, &counts.Delayed, &counts.Dead)
	if err != nil {
		return counts, fmt.Errorf("count %q: %w", queue, err)
	}
	return counts, nil
}

// Purge deletes all of a queue's messages except dead letters, and returns their number. It is never repeated once it
// may have taken effect, because that would delete newer messages.
func (c *Client) Purge(ctx context.Context, queue string) (int64, error) {
	// The server implements a purge as an increment, whose value is the number of deleted messages.
	const returnValue = "v"
	req, err := c.config.newRequest(verbArithmetic, queue, returnValue, nil, "purge")
	if err != nil {
		return 0, err
	}

	reply, err := c.roundTripOnce(ctx, req)
	if err != nil {
		return 0, fmt.Errorf("purge %q: %w", queue, err)
	}
	return strconv.ParseInt(string(reply.body), 10, 64)
}

// roundTripOnce runs a request, and does not repeat it once it may have taken effect.
func (c *Client) roundTripOnce(ctx context.Context, req request) (response, error) {
	var reply response
	var unknownOutcome error
	err := c.retryAsProducer(ctx, func(cn *conn) (err error) {
		if err := cn.ping(ctx); err != nil {
			return err
		}

		reply, err = cn.roundTrip(ctx, req)
		if err == nil || errors.Is(err, ErrRefused) {
			return err
		}

		if reply.notExecuted() { // safe to retry
			return err
		}

		// The request may have taken effect. Save the error, and return nil to stop the retries.
		unknownOutcome = fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
		cn.broken = true
		c.avoidEndpoint(cn.endpoint)
		return nil
	})

	return reply, errors.Join(err, unknownOutcome)
}
