package client

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/internal/textfile"
)

func putCommand() cli.Command {
	return cli.Command{
		Name:  "put",
		Usage: "QUEUE [BODY] [flags]",
		Short: "enqueue a message, or one per line of input",
		Help: `Enqueues a message. If BODY is omitted, reads it unmodified from standard input.

  qserver put mail '{"to": "ann@example.com"}'
  qserver put mail <job.json
  qserver put mail -lines <jobs.ndjson

  -lines           enqueue each line of standard input, without its LF or CRLF; strips a byte
                   order mark and converts UTF-16 to UTF-8; refuses CR-only line ends and a
                   pretty-printed JSON array
  -raw             with -lines: split at LF and keep all other bytes
  -delay DURATION  delay delivery by this long
  -priority NUMBER
                   lower numbers are delivered first
  -ttl DURATION    expire the message after this long
  -lease DURATION  lease duration for each delivery
  -trace TEXT      correlation ID to show with the message
  -dedup ID        ignore repeats of this ID within the queue's dedup_window
  -group NAME      message group; groups share the queue's workers fairly
  -group-limit NUMBER|ordered|none
                   how many of the group's messages may be reserved at once
  -key KEY         job key: replace the waiting message that has it, if any
  -unique          with -key: enqueue nothing while a waiting or running message has the key
  -flags NUMBER    memcached client flags, which describe the body's encoding
` + serverHelp + `  -json            print JSON: {"ids": [17]}; with -lines, one object per batch
`,
		Run: put,
	}
}

// newMessage is always sent with Base64, because a body need not be text.
type newMessage apitypes.NewMessage

func (m *newMessage) declare(flags *flag.FlagSet) {
	flags.Func("priority", "", optional(&m.Priority))
	flags.Func("flags", "", cli.Number(&m.Flags, 0))
	flags.Func("group", "", nameFlag(&m.Group))
	flags.Func("key", "", nameFlag(&m.Key))
	flags.BoolVar(&m.Unique, "unique", false, "")
	flags.Func("group-limit", "", limitFlag(&m.GroupLimit))
	for name, value := range map[string]*string{"delay": &m.Delay, "ttl": &m.TTL, "lease": &m.Lease, "trace": &m.Trace, "dedup": &m.Dedup} {
		flags.StringVar(value, name, "", "")
	}
}

// optional is cli.Number for a flag that has no default here: *to is nil without it.
func optional(to **uint32) func(string) error {
	return func(text string) error {
		*to = new(uint32)
		return cli.Number(*to, 0)(text)
	}
}

func put(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, r, asJSON := commonFlags("put", environ)
	lines := flags.Bool("lines", false, "")
	raw := flags.Bool("raw", false, "")
	var m newMessage
	m.declare(flags)
	operands, err := cli.Parse(flags, args, "QUEUE", "[BODY]")
	switch {
	case err != nil:
		return err
	case *lines && len(operands) == 2:
		return cli.UsageError("put: give BODY or -lines, not both")
	case *lines && m.Dedup != "":
		return cli.UsageError("put: -dedup with -lines would keep only the first line")
	case *lines && m.Key != nil:
		return cli.UsageError("put: -key with -lines would keep only one line")
	case *lines:
		return putLines(ctx, r, operands[0], m, os.Stdin, *raw, *asJSON, stdout, stderr)
	case len(operands) == 2:
		m.Base64 = []byte(operands[1])
	default:
		if m.Base64, err = readBody(os.Stdin, newBodyLimit(ctx, r, operands[0])); err != nil {
			return err
		}
	}
	var answer apitypes.Enqueued
	if err := r.Send(ctx, http.MethodPost, queuePath(operands[0], "messages"), m, &answer); err != nil {
		return err
	}
	if *asJSON {
		return json.NewEncoder(stdout).Encode(answer)
	}
	text := cli.Quoted(operands[0]) + " already received a message with this -dedup ID: nothing was enqueued"
	if m.Unique && m.Dedup == "" {
		text = cli.Quoted(operands[0]) + " already has a message with this -key: nothing was enqueued"
	} else if m.Unique {
		text = cli.Quoted(operands[0]) + " already has a message with this -key, or received this -dedup ID: nothing was enqueued"
	}
	if len(answer.IDs) == 1 && answer.IDs[0] != 0 {
		text = fmt.Sprintf("message %d enqueued in %s", answer.IDs[0], cli.Quoted(operands[0]))
	}
	_, err = fmt.Fprintln(stdout, text)
	return err
}

// Lines are sent in parts, so that a file of any length needs little memory.
const (
	partBytes = 4 << 20
	partLines = 10_000
)

// errCRLines refuses input that may be several lines or one message with a CR.
var errCRLines = cli.WithCode(cli.ExitData, errors.New(`standard input has CR but no LF line ends, so nothing was enqueued: `+
	`convert it with tr '\r' '\n', or pass -raw to enqueue it as one message`))

// errArrayLines refuses a pretty-printed JSON array, whose lines are only fragments of its messages.
var errArrayLines = cli.WithCode(cli.ExitData, errors.New("nothing was enqueued: "+arrayAdvice+", or pass -raw to enqueue its lines"))

// putLines enqueues each line of in with the options of m.
func putLines(ctx context.Context, r *remote.Server, queue string, m newMessage, in io.Reader, raw, asJSON bool, stdout, stderr io.Writer) error {
	if !raw {
		in = textfile.NewReader(in)
	}
	lines, stored, blank := bufio.NewReaderSize(in, 64<<10), 0, 0
	limit := newBodyLimit(ctx, r, queue)
	var failed error
	for ended := false; !ended && failed == nil; {
		var part bytes.Buffer
		for n := 0; n < partLines && part.Len() < partBytes && !ended; n++ {
			line, err := readLine(lines, stored+n+1, limit)
			if ended = err == io.EOF; err != nil && !ended {
				failed = err // the lines before it are still sent
				break
			}
			if ended && len(line) == 0 {
				break
			}
			if raw {
				m.Base64 = bytes.TrimSuffix(line, []byte("\n"))
			} else {
				m.Base64 = textfile.FirstLine(line)
			}
			if onlyLine := ended && stored+n == 0; onlyLine && !raw && bytes.ContainsRune(m.Base64, '\r') {
				return errCRLines
			}
			if stored+n == 0 && !raw && arrayStart.Match(m.Base64) {
				if string(bytes.TrimSpace(m.Base64)) == "[" {
					return errArrayLines
				}
				fmt.Fprintln(stderr, "qserver: warning: enqueuing each line as it is:", arrayAdvice)
			}
			if len(bytes.TrimSpace(m.Base64)) == 0 {
				blank++
			}
			if err := json.NewEncoder(&part).Encode(m); err != nil {
				return err
			}
		}
		if part.Len() == 0 {
			break
		}
		answer, err := sendLines(ctx, r, queue, part.Bytes(), stored)
		stored += len(answer.IDs)
		if asJSON {
			err = errors.Join(err, json.NewEncoder(stdout).Encode(answer))
		}
		failed = cmp.Or(err, failed)
	}
	if failed != nil && stored > 0 {
		return fmt.Errorf("%w; to resume at line %d: tail -n +%[2]d FILE | qserver put -lines …", failed, stored+1)
	}
	if failed != nil {
		return failed
	}
	if blank > 0 && !raw {
		fmt.Fprintf(stderr, "qserver: warning: %d blank %s enqueued too; filter such lines out with grep '[^[:space:]]'\n", blank, cli.Plural(blank, "line"))
	}
	if asJSON {
		return nil
	}
	_, err := fmt.Fprintf(stdout, "%d %s enqueued in %s\n", stored, cli.Plural(stored, "message"), cli.Quoted(queue))
	return err
}

// sendLines returns the ids of those that were stored, also with an error. before is how many lines stand before this part.
func sendLines(ctx context.Context, r *remote.Server, queue string, part []byte, before int) (answer apitypes.Enqueued, err error) {
	response, err := r.Open(ctx, http.MethodPost, queuePath(queue, "messages"), "application/x-ndjson", part)
	if refused, ok := errors.AsType[*remote.RefusedError](err); ok {
		answer.IDs = refused.IDs
		line := func(n int) string { return fmt.Sprintf("line %d: ", n+1) } // the server counts those of the part
		refused.Text = strings.Replace(refused.Text, line(len(answer.IDs)), line(before+len(answer.IDs)), 1)
	}
	if err != nil {
		return answer, err
	}
	defer response.Body.Close()
	return answer, json.NewDecoder(response.Body).Decode(&answer)
}
