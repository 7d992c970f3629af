package qserver

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"
)

const outboxWindow = 7 * 24 * time.Hour // for which the server remembers the dedup ID of a row

var errBodyTooLarge = fmt.Errorf("%w for the server's -max-item-size", ErrTooLarge)

// shipment is the rows of one round trip to the server.
type shipment struct {
	bulkID   string
	rows     []*outboxRow
	batches  []string
	requests []request
	size     int
	finished map[string][]*outboxRow // by the reason to set them aside; "" if they are stored
}

func newShipment() *shipment {
	return &shipment{bulkID: rand.Text(), finished: map[string][]*outboxRow{}}
}

// setAside notes that row can never be enqueued. The reason suits the column in any character set.
func (s *shipment) setAside(row *outboxRow, err error) {
	quoted := strconv.QuoteToASCII(strings.Replace(err.Error(), ErrInvalid.Error()+": ", "invalid ", 1))
	reason := fmt.Sprintf("%.255s", strings.ReplaceAll(quoted[1:len(quoted)-1], `\"`, `"`))
	s.finished[reason] = append(s.finished[reason], row)
}

// move enqueues rows in order, and reports whether any has left or been set aside.
func (r *relayRun) move(ctx context.Context, rows []*outboxRow) (moved bool, err error) {
	for complete := true; complete && len(rows) > 0; {
		s := newShipment()
		for ; complete && len(rows) > 0 && s.size < outboxBytes; rows = rows[1:] {
			if complete, err = r.pack(ctx, s, rows[0]); err != nil {
				return moved, err
			}
		}

		sent, sendErr := r.send(ctx, s)
		if err := cmp.Or(r.finish(ctx, s), sendErr); err != nil {
			return moved, err
		}
		moved, complete = moved || len(s.finished) > 0, complete && sent

		// Otherwise the collector would let several large bodies pile up.
		if s.size > 4*outboxBytes {
			runtime.GC()
		}
	}
	return moved, nil
}

// pack adds a row to s. It returns false if the row has changed, so that those behind it must wait for the next sweep.
func (r *relayRun) pack(ctx context.Context, s *shipment, row *outboxRow) (bool, error) {
	if r.paused[row.queue] != nil {
		return true, nil
	}

	problem := row.check()
	if problem == nil && row.bodySize > outboxBytes {
		settings, err := r.Client.serverSettings(ctx, r.Client.config.retry)
		if err != nil {
			return true, r.refused(ctx, row.queue, err)
		}
		if limit, _ := strconv.Atoi(settings["item_size_max"]); limit > 0 && row.bodySize > limit {
			problem = errBodyTooLarge
		}
	}
	if problem == nil && !row.loaded {
		if found, err := r.table.load(ctx, row); !found || err != nil {
			return false, err
		}
	}

	if problem == nil {
		row.undoHex(r.table.bodyType != "bytea")
		problem = s.add(r.Client, row)
	}
	if problem != nil {
		s.setAside(row, problem)
	}
	row.body, row.options = nil, nil
	return true, nil
}

func (s *shipment) add(client *Client, row *outboxRow) error {
	msg, unique, err := row.message()
	if err != nil {
		return err
	}

	// With the option outbox, the server remembers the dedup ID for outboxWindow, and lets no row of a bulk overtake a
	// refused one of its queue.
	req, err := client.enqueueRequest(msg, unique, "", "outbox")
	if err != nil {
		return err
	}
	req.line += " Pbulk=" + s.bulkID

	s.rows, s.batches, s.requests = append(s.rows, row), append(s.batches, msg.Batch), append(s.requests, req)
	s.size += row.size()
	return nil
}

// send enqueues the rows of s, and records the results. It reports whether each row has one.
func (r *relayRun) send(ctx context.Context, s *shipment) (complete bool, err error) {
	if len(s.rows) == 0 {
		return true, nil
	}

	chunk := pendingChunk{requests: s.requests, ids: make([]uint64, len(s.rows)), errs: make([]error, len(s.rows))}
	sendErr := r.Client.retryAsProducer(ctx, func(cn *conn) error {
		if bulkError(chunk.errs) != nil { // on a new connection, the remaining rows could overtake a refused one
			return nil
		}
		return chunk.attempt(ctx, cn)
	})
	s.requests = nil

	var late []int64
	for i, row := range s.rows {
		switch failure := chunk.errs[i]; {
		case i >= chunk.completed:
			if sendErr != nil {
				err = cmp.Or(err, r.refused(ctx, row.queue, sendErr))
			}
		case failure == nil || errors.Is(failure, ErrKeyTaken):
			r.serverWorks = true
			s.finished[""] = append(s.finished[""], row)
			if failure == nil && chunk.ids[i] != 0 && time.Since(row.created) > outboxWindow {
				late = append(late, row.id)
			}
		case r.blamesRow(failure, row.queue, s.batches[i]):
			s.setAside(row, failure)
		default:
			err = cmp.Or(err, r.refused(ctx, row.queue, failure))
		}
	}

	if len(late) > 0 {
		r.logger.Warn("rows over 7 days old were enqueued, perhaps for the second time", "rows", late)
	}
	return chunk.completed == len(s.rows), err
}

// blamesRow reports whether an enqueue has failed because of its own content, so that waiting cannot help.
func (r *relayRun) blamesRow(err error, queue, batch string) bool {
	if errors.Is(err, ErrPermission) && batch != "" { // the server names the row's own queue first
		other, _, _ := splitReference(batch)
		name, _ := r.Client.config.storedName(other)
		return other != queue && strings.Contains(err.Error(), " for queue "+name+";")
	}

	mayPass := func(kind error) bool { return errors.Is(err, kind) }
	return errors.Is(err, ErrRefused) && !strings.Contains(err.Error(), "until all servers are upgraded") &&
		!slices.ContainsFunc([]error{ErrNotStored, ErrPermission, ErrAuth, errWrongServer}, mayPass)
}

// refused pauses a queue because of the server's error, unless that must end the sweep.
func (r *relayRun) refused(ctx context.Context, queue string, err error) error {
	if ctx.Err() != nil || errors.Is(err, ErrClosed) {
		return err
	}
	if fatal := r.setupError(err); fatal != nil {
		return fatal
	}
	r.pause(queue, err)
	return nil
}

// setupError returns an error if err shows that a server that has never accepted the relay will not do so.
func (r *relayRun) setupError(err error) error {
	switch {
	case r.serverWorks:
	case errors.Is(err, errWrongServer):
		return fmt.Errorf("%w: it needs qserver 2.0 or later at %s; upgrade the server first, as docs/upgrading.md describes",
			ErrRelaySetup, r.Client)
	case errors.Is(err, ErrAuth):
		return fmt.Errorf("%w: %s: %w", ErrRelaySetup, r.Client, err)
	}
	return nil
}

// probeServer finds a wrong set-up before the first row does.
func (r *relayRun) probeServer(ctx context.Context) error {
	settings, err := r.Client.serverSettings(ctx, 0)
	if err == nil && len(settings) > 0 && settings["outbox"] == "" {
		err = errWrongServer
	}
	if fatal := r.setupError(err); fatal != nil {
		return fatal
	}

	if r.serverWorks = settings["outbox"] != ""; err != nil && ctx.Err() == nil {
		r.report(slog.LevelWarn, "the outbox waits for the server", "", "error", err)
	}
	return nil
}

// finish deletes the stored rows of s, and sets aside the bad ones.
func (r *relayRun) finish(ctx context.Context, s *shipment) error {
	for reason, rows := range s.finished {
		count, err := r.table.finish(ctx, rows, reason)
		if reason == "" {
			r.relayed += int(count)
			r.updateStatus(func(s *RelayStatus) { s.Relayed += uint64(count) })
		} else if count > 0 {
			r.oldestAside = earlier(r.oldestAside, rows[0].created)
			r.setAside = cmp.Or(r.setAside, fmt.Errorf("row %d is set aside: %s", rows[0].id, reason))
			r.updateStatus(func(s *RelayStatus) { s.SetAside += uint64(count) })
			r.report(slog.LevelError, "a row is set aside; see the column error for others", reason,
				"row", rows[0].id, "error", reason)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// serverSettings returns the server's present configuration, which is empty if it does not tell.
func (c *Client) serverSettings(ctx context.Context, retry time.Duration) (map[string]string, error) {
	settings := map[string]string{}
	err := c.retryFor(ctx, retry, func(cn *conn) error {
		return cn.readStats(ctx, "stats settings", func(name, value string) { settings[name] = value })
	})
	return settings, err
}
