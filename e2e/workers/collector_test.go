//go:build e2e

package workers

import (
	"compress/gzip"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
)

// collector receives spans by OTLP over HTTP, and errors at Sentry's envelope endpoint.
type collector struct {
	address string

	mu     sync.Mutex // guards spans, events
	spans  []span
	events []errorEvent
}

type span struct {
	Name, TraceID, SpanID, ParentSpanID string

	Status struct{ Message string } // only a span that has failed has a message
}

// errorEvent has the message of an event's innermost exception, and its tag "customer".
type errorEvent struct{ message, customer string }

func startCollector(t *testing.T) *collector {
	c := &collector{}
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if err := c.receive(r); err != nil {
			t.Errorf("%s: %v", r.URL, err)
		}
	}))
	t.Cleanup(server.Close)
	c.address = server.Listener.Addr().String()
	return c
}

func (c *collector) spansNamed(name string) []span {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(c.spans), func(s span) bool { return s.Name != name })
}

// errorEvents returns the events in the order of their messages.
func (c *collector) errorEvents() []errorEvent {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.SortedFunc(slices.Values(c.events), func(a, b errorEvent) int { return strings.Compare(a.message, b.message) })
}

func (c *collector) receive(r *http.Request) (err error) {
	reader := r.Body
	if r.Header.Get("Content-Encoding") == "gzip" {
		if reader, err = gzip.NewReader(reader); err != nil {
			return err
		}
	}
	body, err := io.ReadAll(reader)
	if err != nil {
		return nil // the sender has exited, and the test will miss whatever it needed
	}

	var spans []span
	var events []errorEvent
	switch {
	case r.URL.Path == "/api/1/envelope/":
		events, err = envelopeEvents(string(body))
	case r.Header.Get("Content-Type") == "application/json":
		spans, err = jsonSpans(body)
	default:
		spans = protobufSpans(body)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.spans, c.events = append(c.spans, spans...), append(c.events, events...)
	return err
}

// envelopeEvents reads an envelope: a header line, and then each item's header and payload on a line each.
func envelopeEvents(envelope string) (events []errorEvent, err error) {
	for item := range slices.Chunk(strings.Split(strings.TrimSpace(envelope), "\n")[1:], 2) {
		var header struct{ Type string }
		if err := json.Unmarshal([]byte(item[0]), &header); err != nil {
			return nil, err
		}
		if header.Type != "event" {
			continue
		}

		var event struct {
			Tags      struct{ Customer string }
			Exception struct{ Values []struct{ Value string } }
		}
		if err := json.Unmarshal([]byte(item[1]), &event); err != nil {
			return nil, err
		}
		message := "no exception"
		if len(event.Exception.Values) > 0 {
			message = event.Exception.Values[0].Value
		}
		events = append(events, errorEvent{message, event.Tags.Customer})
	}
	return events, nil
}

func jsonSpans(body []byte) (spans []span, err error) {
	var request struct {
		ResourceSpans []struct{ ScopeSpans []struct{ Spans []span } }
	}
	err = json.Unmarshal(body, &request)
	for _, resource := range request.ResourceSpans {
		for _, scope := range resource.ScopeSpans {
			spans = append(spans, scope.Spans...)
		}
	}
	return spans, err
}

// protobufSpans reads an ExportTraceServiceRequest.
func protobufSpans(body []byte) (spans []span) {
	for _, resource := range protobufFields(body)[1] {
		for _, scope := range protobufFields(resource)[2] {
			for _, message := range protobufFields(scope)[2] {
				fields := protobufFields(message)
				id := func(number uint64) string { return hex.EncodeToString(slices.Concat(fields[number]...)) }
				s := span{Name: string(fields[5][0]), TraceID: id(1), SpanID: id(2), ParentSpanID: id(4)}
				s.Status.Message = string(slices.Concat(protobufFields(slices.Concat(fields[15]...))[2]...))
				spans = append(spans, s)
			}
		}
	}
	return spans
}

// protobufFields returns the values of a message's length-delimited fields, by field number.
func protobufFields(message []byte) map[uint64][][]byte {
	varint := func() uint64 {
		value, size := binary.Uvarint(message)
		message = message[size:]
		return value
	}

	fields := map[uint64][][]byte{}
	for len(message) > 0 {
		switch tag := varint(); tag & 7 {
		case 0:
			varint()
		case 1:
			message = message[8:]
		case 2:
			size := varint()
			fields[tag>>3], message = append(fields[tag>>3], message[:size]), message[size:]
		case 5:
			message = message[4:]
		}
	}
	return fields
}
