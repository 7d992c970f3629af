package client

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"strconv"
	"time"
)

// jetStream speaks NATS's text protocol to streams that are used as queues: each is a work queue in a file with one
// durable pull consumer. A fetch requests one message, and each ack requests a confirmation.
type jetStream struct {
	stream
	inbox string       // subject on which replies arrive
	held  fifo[string] // ack subjects of the unacked messages
}

// newJetStream returns a client that has buffered the NATS handshake and a subscription to a new inbox for replies.
func newJetStream(buffered stream) Protocol {
	conn := &jetStream{stream: buffered, inbox: "_INBOX." + rand.Text()}
	conn.text(`CONNECT {"verbose":false,"headers":true,"no_responders":true}`)
	conn.text("\r\nSUB ").text(conn.inbox).text(" 1\r\n")
	return conn
}

// publish buffers a PUB to the subject prefix+key+suffix, with the inbox as its reply subject.
func (c *jetStream) publish(prefix string, key []byte, suffix string, body []byte) {
	c.text("PUB ").text(prefix).data(key).text(suffix).text(" ").text(c.inbox).text(" ")
	c.number(int64(len(body))).text("\r\n").data(body).text("\r\n")
}

// Prepare creates the key's stream, with the given number of replicas, and its consumer, unless they exist.
func (c *jetStream) Prepare(key []byte, replicas int) error {
	const streamConfig = `{"name":%q,"subjects":[%[1]q],"retention":"workqueue","storage":"file","num_replicas":%d}`
	c.publish("$JS.API.STREAM.CREATE.", key, "", fmt.Appendf(nil, streamConfig, key, replicas))
	if err := c.roundTrip(nil); err != nil {
		return fmt.Errorf("stream %s: %w", key, err)
	}

	const consumerConfig = `{"stream_name":%q,"config":{"durable_name":"bench","ack_policy":"explicit",` +
		`"ack_wait":%d,"max_ack_pending":-1,"max_waiting":65536}}`
	request := fmt.Appendf(nil, consumerConfig, key, time.Hour)

	c.publish("$JS.API.CONSUMER.DURABLE.CREATE.", key, ".bench", request)
	if err := c.roundTrip(nil); err != nil {
		return fmt.Errorf("consumer of %s: %w", key, err)
	}
	return nil
}

// roundTrip sends the buffered request, and decodes the JSON reply into result unless that is nil.
func (c *jetStream) roundTrip(result any) error {
	if err := c.Flush(); err != nil {
		return err
	}

	status, _, body, err := c.reply()
	switch {
	case err != nil:
		return err
	case status != "":
		return replyError("request", []byte(status))
	case bytes.Contains(body, []byte(`"error":`)):
		return replyError("request", body)
	case result == nil:
		return nil
	}
	return json.Unmarshal(body, result)
}

// AppendSet buffers a publish of body to the stream named key.
func (c *jetStream) AppendSet(key []byte, _ uint32, body []byte) { c.publish("", key, "", body) }

// AppendGet buffers a fetch of one message from the key's consumer. A wait of 0 makes the server reply at once.
func (c *jetStream) AppendGet(key []byte, wait time.Duration) {
	request := []byte(`{"batch":1,"no_wait":true}`)
	if wait > 0 {
		request = fmt.Appendf(nil, `{"batch":1,"expires":%d}`, wait)
	}

	c.publish("$JS.API.CONSUMER.MSG.NEXT.", key, ".bench", request)
}

// AppendDelete buffers an ack of the oldest unacked message.
func (c *jetStream) AppendDelete([]byte) {
	ackSubject, ok := c.held.pop()
	if !ok {
		ackSubject = "nothing" // This subject has no responder, so ReadDeleted returns false.
	}

	c.publish(ackSubject, nil, "", []byte("+ACK"))
}

// reply reads the next message from the inbox, and responds to any PING before it. status is empty for an ordinary
// message, and otherwise a space followed by a code such as 404. ack is the subject that acks the message.
func (c *jetStream) reply() (status, ack string, body []byte, err error) {
	for {
		line, err := c.readLine()
		if err != nil {
			return "", "", nil, err
		}

		words := bytes.Fields(line)
		isMessage := len(words) >= 4 && (string(words[0]) == "MSG" || string(words[0]) == "HMSG")
		switch {
		case isMessage:
			return c.readMessage(words)
		case bytes.HasPrefix(line, []byte("-ERR")):
			return "", "", nil, replyError("nats", line)
		case string(line) == "PING":
			if _, err := c.conn.Write([]byte("PONG\r\n")); err != nil {
				return "", "", nil, err
			}
		}
	}
}

// readMessage reads the content of a NATS message, given the words of its first line, which has one of these forms:
//
//	MSG subject sid [ack] total-size
//	HMSG subject sid [ack] header-size total-size
//
// status is what follows "NATS/1.0" in the header, if any, and ack is the subject that acks the message.
func (c *jetStream) readMessage(words [][]byte) (status, ack string, body []byte, err error) {
	totalSize, _ := strconv.ParseInt(string(words[len(words)-1]), 10, 64)
	headerSize := 0
	wordsWithAck := 5
	if string(words[0]) == "HMSG" {
		headerSize, _ = strconv.Atoi(string(words[len(words)-2]))
		wordsWithAck = 6
	}

	if len(words) == wordsWithAck {
		ack = string(words[3])
	}

	content, err := c.readBody("message", totalSize, "\r\n")
	if err != nil {
		return "", "", nil, err
	}

	headerSize = min(headerSize, len(content))
	header := content[:headerSize]
	body = content[headerSize:]

	statusLine, _, _ := bytes.Cut(header, []byte("\r\n"))
	status = string(bytes.TrimPrefix(statusLine, []byte("NATS/1.0")))
	return status, ack, body, nil
}

// ReadStored reads the reply to a publish. It returns an error unless the stream gave the message a sequence number.
func (c *jetStream) ReadStored() error {
	status, _, body, err := c.reply()
	if err != nil {
		return err
	}

	stored := status == "" && bytes.Contains(body, []byte(`"seq":`))
	if !stored {
		reply := append([]byte(status), body...)
		return replyError("publish", reply)
	}
	return nil
}

// ReadValue reads the reply to a fetch, and keeps the subject that will ack the message. body is nil if there was none.
func (c *jetStream) ReadValue() (body []byte, flags uint32, err error) {
	status, ackSubject, body, err := c.reply()
	if err != nil {
		return nil, 0, err
	}

	if status == "" { // A message has arrived.
		c.held.items = append(c.held.items, ackSubject)
		return body, 0, nil
	}

	// A status looks like " 404 No Messages".
	if len(status) > 4 {
		code := status[1:4]
		if code == "404" || code == "408" { // empty queue, or timeout
			return nil, 0, nil
		}
	}
	return nil, 0, replyError("fetch", []byte(status))
}

// ReadDeleted reads the reply to an ack, and reports whether the server has confirmed it.
func (c *jetStream) ReadDeleted() (bool, error) {
	status, _, _, err := c.reply()
	if err != nil {
		return false, err
	}
	confirmed := status == "" // only a failure has a status code
	return confirmed, nil
}

// Count returns the sum of the streams' messages.
func (c *jetStream) Count() (sum int64, err error) {
	offset := 0
	for {
		var page struct {
			Total   int
			Streams []struct{ State struct{ Messages int64 } }
		}
		request := fmt.Appendf(nil, `{"offset":%d}`, offset)
		c.publish("$JS.API.STREAM.LIST", nil, "", request)
		if err := c.roundTrip(&page); err != nil {
			return 0, err
		}

		for _, info := range page.Streams {
			sum += info.State.Messages
		}

		offset += len(page.Streams)
		if offset >= page.Total || len(page.Streams) == 0 {
			return sum, nil
		}
	}
}
