package api

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"qserver/internal/apitypes"
)

const (
	maxStreams     = 64               // concurrent event streams
	eventsEvery    = 5 * time.Second  // poll interval; a viewer costs 0.05% of a core
	keepAliveAfter = 15 * time.Second // after this much silence, a comment keeps the connection alive
	eventDeadline  = 10 * time.Second // a client that blocks a write for longer is disconnected
)

// events limits and stops the streams of server-sent events. Each stream polls for changes on its own.
type events struct {
	streams chan struct{} // semaphore with one token per open stream
	done    chan struct{} // closed by close
	once    sync.Once
}

// close ends all event streams. It is idempotent.
func (e *events) close() { e.once.Do(func() { close(e.done) }) }

// stream is one client that reads events.
// It belongs to its request's goroutine.
type stream struct {
	req             *request
	control         *http.ResponseController
	lastSummary     []byte                     // the last summary sent, without its constantly changing times
	lastAuditNumber int64                      // number of the last audit entry handled
	sentActions     map[string]apitypes.Action // as they were sent last
	lastWrite       time.Time
}

// streamEvents sends changes to the summary, the audit log and the bulk actions as server-sent events, until the client
// disconnects or the Handler is closed.
func streamEvents(r *request) error {
	// A client that announced a body and never sent it would hold its stream for ever.
	if r.ContentLength != 0 {
		return badRequest{errors.New("a request for events has no body")}
	}

	select {
	case r.handler.events.streams <- struct{}{}: // take one of the maxStreams slots
		defer func() { <-r.handler.events.streams }()
	default:
		return fmt.Errorf("%d clients are already reading events: close some, or poll /summary instead", maxStreams)
	}

	eventStream := openEventStream(r)
	eventStream.run()
	return nil // an event stream has no error response, and just ends
}

// openEventStream prepares the response to r for the events from now on.
func openEventStream(r *request) *stream {
	eventStream := &stream{
		req:         r,
		control:     http.NewResponseController(r.w),
		sentActions: make(map[string]apitypes.Action),
	}
	eventStream.control.SetReadDeadline(time.Time{}) // the request has been read
	eventStream.skipPastEvents()

	r.w.Header().Set("Content-Type", "text/event-stream")
	r.w.Header().Set("X-Accel-Buffering", "no") // otherwise nginx holds events until its buffer is full
	return eventStream
}

// run sends updates until that fails, the client disconnects or the Handler is closed.
func (s *stream) run() {
	tick := time.NewTicker(eventsEvery)
	defer tick.Stop()

	for {
		if err := s.sendUpdates(); err != nil {
			return
		}

		select {
		case <-tick.C:
		case <-s.req.Context().Done():
			return
		case <-s.req.handler.events.done:
			return
		}
	}
}

// skipPastEvents keeps the stream from reporting existing audit entries, and actions that have already ended.
func (s *stream) skipPastEvents() {
	_, s.lastAuditNumber = s.req.handler.Audit.entries()

	for _, action := range s.req.store.Actions() {
		current := actionToJSON(&action)
		if current.Ended {
			s.sentActions[current.ID] = current
		}
	}
}

var errNoUser = errors.New("the user's account has been removed")

// sendUpdates sends the summary, audit entries and actions that have changed since its last call. It first refreshes
// the user's permissions. After an error, the stream must be closed.
func (s *stream) sendUpdates() error {
	if err := s.renewUser(); err != nil {
		return err
	}

	var out bytes.Buffer
	s.writeChangedSummary(&out)
	s.writeNewAuditEntries(&out)
	s.writeChangedActions(&out)

	// After a long silence, send an empty comment to keep the connection alive.
	if out.Len() == 0 {
		if time.Since(s.lastWrite) < keepAliveAfter {
			return nil
		}
		out.WriteString(":\n\n")
	}

	return s.send(out.Bytes())
}

// renewUser refreshes the user's permissions, and returns errNoUser if the login is revoked.
func (s *stream) renewUser() error {
	if s.req.handler.Renew == nil {
		return nil
	}

	user, exists := s.req.handler.Renew(s.req.user)
	s.req.user = user
	if !exists {
		return errNoUser
	}
	return nil
}

// send writes and flushes data within eventDeadline.
func (s *stream) send(data []byte) error {
	s.lastWrite = time.Now()
	s.control.SetWriteDeadline(s.lastWrite.Add(eventDeadline))

	if _, err := s.req.w.Write(data); err != nil {
		return err
	}
	return s.control.Flush()
}

// writeChangedSummary writes a "summary" event to out, unless the summary is the same as the one sent last.
func (s *stream) writeChangedSummary(out *bytes.Buffer) {
	summary := s.req.handler.summary(s.req.user.Permissions)

	// Time alone would make every summary differ, so compare it without the clock, and its age in steps of 10 seconds.
	const ageStepMS = 10_000
	compared := *summary
	compared.NowMS = 0
	compared.OldestMS = summary.OldestMS / ageStepMS

	fingerprint := marshal(compared)
	if bytes.Equal(fingerprint, s.lastSummary) {
		return
	}

	s.lastSummary = fingerprint
	writeEvent(out, "summary", summary)
}

// writeNewAuditEntries writes an "audit" event to out for each new entry of the audit log that the user may read.
func (s *stream) writeNewAuditEntries(out *bytes.Buffer) {
	entries, highestNumber := s.req.handler.Audit.entries()
	if highestNumber <= s.lastAuditNumber {
		return
	}

	for _, entry := range entries {
		isNew := entry.number > s.lastAuditNumber
		if isNew && s.req.mayRead(&entry.Change) {
			writeEvent(out, "audit", &entry.Change)
		}
	}
	s.lastAuditNumber = highestNumber
}

// writeChangedActions writes an "action" event to out for each visible bulk action that is new or has progressed.
func (s *stream) writeChangedActions(out *bytes.Buffer) {
	// Rebuild the map, so that it loses the actions that the store has forgotten.
	previous := s.sentActions
	s.sentActions = make(map[string]apitypes.Action)

	for _, action := range s.req.store.Actions() {
		current := actionToJSON(&action)
		old, known := previous[current.ID]
		progressed := old.Done != current.Done || old.Failed != current.Failed || old.Ended != current.Ended
		changed := !known || progressed

		if s.req.mayListQueue(action.Queue) && changed {
			writeEvent(out, "action", current)
		}
		s.sentActions[current.ID] = current
	}
}

// writeEvent formats a server-sent event with JSON data.
func writeEvent(out *bytes.Buffer, event string, data any) {
	fmt.Fprintf(out, "event: %s\ndata: %s\n\n", event, marshal(data))
}
