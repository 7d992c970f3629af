package soak

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"strings"
	"time"

	"qserver/bench/client"
)

// Disturb calls restart, which may stop servers and transfer leadership. An unexpected response to a script that
// overlaps the call does not count as wrong, because a server that is shutting down returns no messages. Calls of
// Disturb must not overlap.
func (w *Workload) Disturb(restart func() error) error {
	w.restartEpoch.Add(1)
	defer w.restartEpoch.Add(1)
	return restart()
}

// runScripts periodically plays the next script, a fixed series of requests and expected responses, until producing is
// canceled.
func (w *Workload) runScripts(ctx, producing context.Context) {
	conn := &client.Roaming{Addresses: w.Addresses}

	// An interrupted script leaves its queue in an unknown state. This count gives its next run a new queue name.
	abandoned := make(map[string]int)

	w.everyNJobs(producing, jobsPerChore, func(round int) {
		defer conn.Disconnect()

		script := scripts[round%len(scripts)]
		queue := fmt.Sprint("script-", script.queue, abandoned[script.queue])

		send := func(request string) (string, error) { return w.send(ctx, conn, request) }
		check := func() error { return w.checkScript(send, script.steps, queue, round) }
		if !w.try(ctx, conn, script.feature, check) {
			abandoned[script.queue]++
		}
	})
}

// checkScript sends a script's requests, and checks the responses. It returns errWrong for an unexpected one, unless a
// deliberate restart during the script may have caused it.
func (w *Workload) checkScript(send func(string) (string, error), steps []step, queue string, round int) error {
	// Enqueue a probe on the same connection before and after the script. If both succeed, there was no election, which
	// would have closed the connection, and the script's acks are durable. The probe has flags 0, a TTL of 2 seconds
	// and the 1-byte body "x"; "|" stands for a line break.
	const probeEnqueue = "set " + ttlQueue + " 0 2 1|x"
	epochBefore := w.restartEpoch.Load()
	if _, err := send(probeEnqueue); err != nil {
		return err
	}

	scriptErr := play(send, append(steps, queueEmpty), queue, round)
	if scriptErr != nil && !errors.Is(scriptErr, errWrong) {
		return scriptErr
	}

	if _, err := send(probeEnqueue); err != nil {
		return err
	}
	if scriptErr != nil && w.disturbedSince(epochBefore) {
		return errors.New("interrupted by a restart")
	}
	return scriptErr
}

// play runs a script: it sends each step's request, and matches the response against the step's regular expression. In
// both, $Q stands for queue, $N for round, and $R for the text that an earlier step captured last, such as a receipt.
// An unexpected response yields an error that wraps errWrong and lists the exchange so far.
func play(send func(string) (string, error), steps []step, queue string, round int) error {
	var submatch string
	var history trace
	for _, current := range steps {
		expand := strings.NewReplacer("$Q", queue, "$N", fmt.Sprintf("%09d", round), "$R", submatch).Replace
		request := expand(current.request)
		want := regexp.MustCompile("^" + expand(current.want) + "$")

		got, err := sendOrPoll(send, request, want)
		if err != nil {
			return fmt.Errorf("%s: %w", request, err)
		}

		history.tracef("%s: %s", request, got)
		match := want.FindStringSubmatch(got)
		if match == nil {
			return history.wrongResult("the last response does not match %s", want)
		}

		if len(match) > 1 {
			submatch = match[1]
		}
	}
	return nil
}

// sendOrPoll sends a request. It repeats an HTTP GET until the response matches want or the time is up.
func sendOrPoll(send func(string) (string, error), request string, want *regexp.Regexp) (string, error) {
	got, err := send(request)
	if !strings.HasPrefix(request, "GET") {
		return got, err
	}

	deadline := time.Now().Add(progressTimeout)
	for {
		if err != nil {
			return got, err
		}
		if want.MatchString(got) || !time.Now().Before(deadline) {
			return got, nil
		}
		time.Sleep(pollEvery)
		got, err = send(request)
	}
}

// send sends a request of a script, and returns the response as text. The first word selects the protocol:
//
//	GET queues/jobs        HTTP API; a POST has its JSON body as the third word
//	BINARY set jobs hello  memcached's binary protocol; only a set has a body
//	set jobs 0 0 5|hello   memcached's text protocol, with "|" for a line break
func (w *Workload) send(ctx context.Context, conn *client.Roaming, request string) (string, error) {
	words := append(strings.Fields(request), "") // The extra word is the body of a request that has none.

	switch words[0] {
	case "GET", "POST":
		method := words[0]
		path := words[1]
		body := words[2]

		var response json.RawMessage
		err := w.http(ctx, method, "/api/v1/"+path, body, &response)
		return string(response), err
	case "BINARY":
		command := words[1]
		key := words[2]
		body := words[3]

		currentAddress := conn.Addresses[conn.Next%len(conn.Addresses)]
		return sendBinary(currentAddress, command, key, body)
	}

	return conn.Memcache().Exchange(strings.ReplaceAll(request, "|", "\r\n"))
}

// sendBinary sends a get, set or delete in memcached's binary protocol, on a new connection. It returns the response as
// text, such as `status 0 cas 7 "body"`. The extras, key and body must total less than 256 bytes.
func sendBinary(address, command, key, body string) (string, error) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(progressTimeout))

	if _, err := conn.Write(binaryRequest(command, key, body)); err != nil {
		return "", err
	}
	return readBinaryResponse(conn)
}

// binaryHeaderSize is the number of bytes before the payload of a request or response: its extras, key and body.
const binaryHeaderSize = 24

// binaryRequest encodes a get, set or delete. It fills in only the lowest byte of each length.
func binaryRequest(command, key, body string) []byte {
	// Only a set has extras: its flags and expiry, which are zero here.
	ops := map[string]struct{ code, extras byte }{
		"get":    {code: 0},
		"set":    {code: 1, extras: 8},
		"delete": {code: 4},
	}
	op := ops[command]
	payload := append(make([]byte, op.extras), key+body...)

	header := make([]byte, binaryHeaderSize)
	header[0] = 0x80 // marks a request
	header[1] = op.code
	header[3] = byte(len(key))
	header[4] = op.extras
	header[11] = byte(len(payload))
	return append(header, payload...)
}

// readBinaryResponse reads one response, and returns it as text.
func readBinaryResponse(r io.Reader) (string, error) {
	header := make([]byte, binaryHeaderSize)
	if _, err := io.ReadFull(r, header); err != nil {
		return "", err
	}

	extrasSize := header[4]
	status := header[7]
	payloadSize := binary.BigEndian.Uint32(header[8:])
	cas := binary.BigEndian.Uint64(header[16:])

	payload := make([]byte, payloadSize)
	_, err := io.ReadFull(r, payload)

	const firstServerError = 0x82
	if status >= firstServerError {
		err = fmt.Errorf("server error %#x: %s", status, payload)
	}
	return fmt.Sprintf("status %d cas %d %q", status, cas, payload[extrasSize:]), err
}
