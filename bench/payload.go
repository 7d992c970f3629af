package main

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net"
	"runtime/debug"
	"strconv"
	"time"

	"go.yaml.in/yaml/v3"

	"qserver/bench/client"
)

var payload = scenario{
	name:    "payload",
	title:   "one job that carries an array of a million rows: time in encoding, on the wire, in the server; its memory",
	servers: "qserver/enqueue,redis/everysec,beanstalkd/50ms,memcached",
	seconds: 1,
	rounds:  3,
	about: `The experiment of the post about delayed_job, whose YAML took 33 s for a million triples where JSON took 0.22 s. An array
of -rows triples is encoded as JSON, as YAML, and as JSON within YAML; so is the path of a file. Each is stored, got and
deleted -turns times. The time on the wire is that of the same bytes to a program which only reads them.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var rows int
		positiveVar(fs, &rows, "rows", 1_000_000, "rows of the array")
		idleTime := fs.Duration("rest", 5*time.Second, "how long the server rests before its memory is read again")
		return func(ctx context.Context, e *env) error { return runPayload(ctx, e, rows, *idleTime) }
	},
}

// runPayload measures where the time goes for one job whose argument is an array with the given number of rows. For
// each encoding, it times the encoder, the bare transfer, and each server's set, get and delete. It also reports each
// server's memory: before the job, at its peak, and after a pause of idleTime.
func runPayload(ctx context.Context, e *env, rows int, idleTime time.Duration) error {
	e.largeBodies = true // Start memcached and beanstalkd with higher size limits.
	supportsDequeue := func(t target) bool { return t.can("take") }
	targets, err := e.targets(supportsDequeue)
	if err != nil {
		return err
	}

	encodings, err := payloadEncodings(rows)
	if err != nil {
		return err
	}

	experiment := &payloadRun{env: e, targets: targets, idleTime: idleTime}

	// The first table has the costs without a server: the encoding, and a bare transfer over a local socket. For
	// comparison, its last column has the encoding times from a blog post about Ruby's delayed_job.
	caption := fmt.Sprintf("%s rows: encoding, and the same bytes to a program that only reads them", count(rows))
	experiment.encodingTable = e.table(caption,
		"encoding", "bytes", "encoded in", "on the wire", "delayed_job, as published")

	// The second has each command's fastest round. "in the server" is the time of the set minus the bare transfer.
	experiment.serverTable = e.table("stored, got and deleted, one at a time (best of the turns)",
		"server", "encoding", "bytes", "set", "in the server", "get", "delete",
		"RSS before", "peak", fmt.Sprintf("after %s", idleTime))

	for _, encoding := range encodings {
		body, networkTime, err := experiment.measureEncoding(ctx, encoding)
		if err != nil {
			return err
		}

		if err := experiment.measureServers(ctx, encoding.name, body, networkTime); err != nil {
			return err
		}
	}
	return nil
}

// A payloadEncoding is one way to turn the job's argument into a body.
type payloadEncoding struct {
	name      string
	encode    func() ([]byte, error)
	published any // the time that the post about delayed_job gives for it, if any
}

// payloadEncodings returns the ways to encode an array with the given number of rows. The published times come from a
// blog post about Ruby's delayed_job, and are only printed for comparison.
func payloadEncodings(rows int) ([]payloadEncoding, error) {
	triples := make([][3]any, rows)
	for i := range triples {
		triples[i] = [3]any{i + 1, fmt.Sprintf("user%07d", i), i % 997}
	}

	asJSON, err := json.Marshal(triples)
	if err != nil {
		return nil, err
	}

	return []payloadEncoding{
		{
			name:      "JSON",
			encode:    func() ([]byte, error) { return json.Marshal(triples) },
			published: duration(220 * time.Millisecond),
		},
		{
			name:      "YAML",
			encode:    func() ([]byte, error) { return yaml.Marshal(triples) },
			published: duration(33 * time.Second),
		},
		{
			name:   "JSON in a YAML string",
			encode: func() ([]byte, error) { return yaml.Marshal(map[string]string{"rows": string(asJSON)}) },
		},
		{
			name:   "path of a file",
			encode: func() ([]byte, error) { return yaml.Marshal(map[string]string{"path": "/srv/user0000000.csv"}) },
		},
	}, nil
}

// A payloadRun holds what the measurements of all encodings share.
type payloadRun struct {
	env                        *env
	targets                    []target
	idleTime                   time.Duration
	encodingTable, serverTable *table
}

// measureEncoding times the encoder and the bare transfer, and adds a row to p.encodingTable. It returns the encoded
// body and its time on the wire.
func (p *payloadRun) measureEncoding(ctx context.Context, encoding payloadEncoding) ([]byte, time.Duration, error) {
	began := time.Now()
	body, err := encoding.encode()
	if err != nil {
		return nil, 0, err
	}
	encodeTime := time.Since(began)

	// Collect the encoder's garbage before the transfer is timed.
	debug.FreeOSMemory()
	networkTime, err := transferTime(ctx, body, p.env.rounds)
	if err != nil {
		return nil, 0, fmt.Errorf("%s on the wire: %w", encoding.name, err)
	}

	p.encodingTable.row(encoding.name, size(len(body)), duration(encodeTime), duration(networkTime), encoding.published)
	return body, networkTime, nil
}

// measureServers times a set, a get and a delete of body on each server, and adds a row for each server to
// p.serverTable. networkTime is how long it takes just to transfer body.
func (p *payloadRun) measureServers(
	ctx context.Context, encoding string, body []byte, networkTime time.Duration,
) error {
	const mib = 1 << 20
	var flags []string
	if len(body) > 60*mib { // Raise qserver's default size limits.
		flags = []string{"-max-item-size", strconv.Itoa(len(body) + mib), "-body-memory", strconv.Itoa(4 * len(body))}
	}

	// Each message carries its number for verification, in place of the digits of "user0000000" in the body.
	digitsOffset := bytes.Index(body, []byte("user0000000")) + len("user")
	msg := &message{body: body, numberOffset: digitsOffset, numberWidth: len("0000000")}

	return p.env.withServers(ctx, p.targets, func(servers []*server) error {
		for _, srv := range servers {
			result, err := srv.measurePayload(ctx, msg, p.env.rounds, p.idleTime)
			if err != nil {
				return fmt.Errorf("%v, %s: %w", srv, encoding, err)
			}

			timeInServer := max(result.set-networkTime, 0)
			p.serverTable.row(srv.name, encoding, size(len(body)),
				duration(result.set), duration(timeInServer), duration(result.get), duration(result.delete),
				result.rssBefore, result.rssPeak, result.rssAfter)
		}
		return nil
	}, flags...)
}

// A payloadResult has the best time of each command, and the server's memory.
type payloadResult struct {
	set, get, delete             time.Duration
	rssBefore, rssPeak, rssAfter any // nil if bench did not start the server
}

// measurePayload stores, gets and deletes msg in each round, and returns the fastest time of each command. If bench
// has started the server (s.proc is set), the result also has its memory: before, at the peak, and after it has been
// idle for idleTime.
func (s *server) measurePayload(
	ctx context.Context, msg *message, rounds int, idleTime time.Duration,
) (result payloadResult, err error) {
	if s.proc != nil {
		before, err := s.proc.memory()
		if err != nil {
			return result, err
		}
		result.rssBefore = before.RSS
		s.proc.resetPeak()
	}

	workload, err := s.openLoad(ctx, 1, loadOptions{queue: "payload", msg: msg})
	if err != nil {
		return result, err
	}
	defer workload.close()

	// Even a cache must store each message under a new key, so that it can be verified.
	workload.overwritesOneKey = false
	best, err := workload.sessions[0].fastestCommands(rounds)
	if err != nil {
		return result, err
	}
	result.set = best.set
	result.get = best.get
	result.delete = best.ack

	if err := workload.drainAndCheck(ctx); err != nil {
		return result, err
	}
	if s.proc == nil {
		return result, nil
	}

	if err := sleep(ctx, idleTime); err != nil {
		return result, err
	}
	after, err := s.proc.memory()
	if err != nil {
		return result, err
	}

	result.rssPeak = after.Peak // The peak may come after the last response.
	result.rssAfter = after.RSS
	return result, nil
}

// commandTimes holds the duration of each command in a message's life.
type commandTimes struct{ set, get, ack time.Duration }

// fastestCommands stores, gets and acks one message in each round, and returns the shortest time of each command.
func (s *session) fastestCommands(rounds int) (best commandTimes, err error) {
	for round := range rounds {
		key := s.nextGetKey()
		keepFastest := func(fastest *time.Duration, took time.Duration) {
			if round == 0 || took < *fastest {
				*fastest = took
			}
		}

		began := time.Now()
		if _, err := enqueueOne(s); err != nil {
			return best, err
		}
		keepFastest(&best.set, time.Since(began))

		began = time.Now()
		if _, err := s.get(key, noWait); err != nil {
			return best, err
		}
		keepFastest(&best.get, time.Since(began))

		began = time.Now()
		if err := s.ack(key); err != nil {
			return best, err
		}
		keepFastest(&best.ack, time.Since(began))
	}
	return best, nil
}

// transferTime measures the transfer cost of body: the fastest of several sets to a local listener that discards them.
func transferTime(ctx context.Context, body []byte, rounds int) (time.Duration, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return 0, err
	}
	defer listener.Close()

	go discardSets(listener, len(body), rounds)

	conn, err := client.Dial(ctx, "queue", listener.Addr().String())
	if err != nil {
		return 0, err
	}
	defer conn.Close()

	return fastestOf(rounds, func() error { return conn.Set([]byte("payload"), 0, body) })
}

// discardSets accepts one connection, and acknowledges setCount sets without parsing them.
func discardSets(listener net.Listener, bodyBytes, setCount int) {
	conn, err := listener.Accept()
	if err != nil {
		return
	}
	defer conn.Close()

	framing := fmt.Sprintf("set payload 0 0 %d\r\n\r\n", bodyBytes) // a whole request, except for its body
	requestBytes := int64(len(framing) + bodyBytes)
	for range setCount {
		if _, err := io.CopyN(io.Discard, conn, requestBytes); err != nil {
			return
		}
		io.WriteString(conn, "STORED\r\n")
	}
}
