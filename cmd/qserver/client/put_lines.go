package client

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"time"

	qserver "qserver/clients/go"
	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/textfile"
)

// Lines are sent in batches, so that input of any length needs little memory.
const (
	batchBytes = 4 << 20
	batchLines = 10_000
)

// sendGrace is how long requests may continue after a signal. put must print the line at which to resume before Docker
// kills it, which happens after 10 seconds.
const sendGrace = 8 * time.Second

// errCRLines refuses input that may be several lines or one message with a CR.
var errCRLines = cli.WithCode(cli.ExitData, errors.New(`standard input has CR but no LF line ends, so nothing was enqueued: `+
	`convert it with tr '\r' '\n', or pass -raw to enqueue it as one message`))

// errArrayLines refuses a pretty-printed JSON array, whose lines are only fragments of its messages.
var errArrayLines = cli.WithCode(cli.ExitData, errors.New("nothing was enqueued: "+arrayAdvice+", or pass -raw to enqueue its lines"))

// lineSender is one run of put -lines.
//
// It needs no lock: one goroutine both reads and sends, and streamReader calls flush from within Read.
type lineSender struct {
	target   putTarget
	queue    string
	template newMessage // the options of every message
	raw      bool
	asJSON   bool
	stdout   io.Writer
	stderr   io.Writer

	batch       bytes.Buffer // the lines that have been read but not sent, as NDJSON
	linesRead   int          // number of lines read so far
	linesStored int          // number of lines that the server has acknowledged
	blankLines  int          // number of blank lines read
	warned      bool         // whether garbled input has been reported
	sendErr     error        // once it is set, nothing more is sent
}

// run enqueues each line of stdin. If ctx ends or a line is invalid, it still sends the complete lines before that
// point.
func (s *lineSender) run(ctx context.Context, stdin *os.File) error {
	// Requests outlive ctx by sendGrace, so that the lines that were read before a signal are still sent.
	sendCtx, cancel := withGracePeriod(ctx, sendGrace)
	defer cancel()

	// Lines are sent in batches. The stream sends the current one when the input pauses, and the last is sent here.
	stream := &streamReader{ctx: ctx, file: stdin, flush: func() error { return s.flush(sendCtx) }}
	readErr := s.readLines(ctx, sendCtx, stream)
	sendErr := s.flush(sendCtx)
	if sendErr != nil {
		return s.reportOutcome(stream, sendErr)
	}

	if s.blankLines > 0 && !s.raw {
		fmt.Fprintf(s.stderr,
			"qserver: warning: %d blank %s enqueued too; filter such lines out with grep '[^[:space:]]'\n",
			s.blankLines, cli.Plural(s.blankLines, "line"))
	}
	return s.reportOutcome(stream, readErr)
}

// reportOutcome prints how many lines were enqueued or, if the run ended with err, adds to err where to resume.
func (s *lineSender) reportOutcome(stream *streamReader, err error) error {
	noun := cli.Plural(s.linesStored, "message")
	summary := fmt.Sprintf("%d %s enqueued in %s", s.linesStored, noun, cli.Quoted(s.queue))

	switch {
	case errors.Is(err, cli.ErrInterrupted):
		err = fmt.Errorf("%w: %s", cli.ErrInterrupted, summary)
	case err == nil && !s.asJSON: // with -json, flush has printed the result of each batch
		_, printErr := fmt.Fprintln(s.stdout, summary)
		err = wrapPrintError(summary, printErr)
	}

	if err != nil && s.linesStored > 0 {
		return fmt.Errorf("%w; to resume at line %d: %s", err, s.linesStored+1, s.resumeAdvice(stream))
	}
	return err
}

// resumeAdvice says how to enqueue the lines of stream that have not been stored.
func (s *lineSender) resumeAdvice(stream *streamReader) string {
	nextLine := s.linesStored + 1
	if stream.isUTF16() && !s.raw { // tail would drop the byte order mark, and could cut a character in half
		return fmt.Sprintf("%s | tail -n +%d | qserver put -lines …", convertUTF16, nextLine)
	}

	return fmt.Sprintf("tail -n +%d FILE | qserver put -lines …; "+
		"if the input already came from tail -n +N, repeat that command with %d added to N instead",
		nextLine, s.linesStored)
}

// withGracePeriod returns a context that ends a grace period after ctx does.
func withGracePeriod(ctx context.Context, grace time.Duration) (context.Context, context.CancelFunc) {
	graceCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	startGracePeriod := func() { time.AfterFunc(grace, cancel) }
	stopWatching := context.AfterFunc(ctx, startGracePeriod)

	return graceCtx, func() {
		stopWatching()
		cancel()
	}
}

// readLines adds the lines of stream to the batch, and sends the batch whenever it is full. The caller must send the
// last batch. Canceling ctx stops the reading, and canceling sendCtx stops the sending.
func (s *lineSender) readLines(ctx, sendCtx context.Context, stream *streamReader) error {
	var input io.Reader = stream
	if !s.raw {
		input = textfile.NewReader(input) // strips a byte order mark and converts UTF-16
	}

	const bufferSize = 64 << 10
	lines := bufio.NewReaderSize(input, bufferSize)
	limit := s.target.bodyLimit(sendCtx)

	for {
		line, err := readLine(lines, s.linesRead+1, limit)
		if err == io.EOF {
			// line holds whatever follows the last line end. The kind of stream determines whether it may be truncated.
			return s.addUnterminated(ctx, line, stream)
		}
		if err != nil {
			return err
		}

		if err := s.addToBatch(line); err != nil {
			return err
		}
		if err := s.flushIfFull(sendCtx); err != nil {
			return err
		}
	}
}

// flushIfFull sends the batch if it has reached batchLines or batchBytes.
func (s *lineSender) flushIfFull(ctx context.Context) error {
	unsentLines := s.linesRead - s.linesStored
	if unsentLines == batchLines || s.batch.Len() >= batchBytes {
		return s.flush(ctx)
	}
	return nil
}

// addUnterminated adds the input's last line, which has no line end, to the batch. It does nothing if line is empty.
func (s *lineSender) addUnterminated(ctx context.Context, line []byte, stream *streamReader) error {
	if len(line) == 0 {
		return nil
	}

	// Input whose lines end in CR alone arrives here as one long line.
	isOnlyLine := s.linesRead == 0
	if isOnlyLine && !s.raw && bytes.ContainsRune(textfile.FirstLine(line), '\r') {
		return errCRLines
	}

	// The writer of a pipe may have been killed in the middle of this line, as by Ctrl-C. Such a fragment must not
	// become a job.
	info, err := stream.file.Stat()
	mayBeTruncated := err == nil && !info.Mode().IsRegular()
	if mayBeTruncated {
		if err := s.checkTruncatedLine(ctx); err != nil {
			return err
		}
	}

	return s.addToBatch(line)
}

// checkTruncatedLine handles a stream that ended within a line: it fails if a signal follows shortly, and otherwise
// warns if earlier lines have been stored.
func (s *lineSender) checkTruncatedLine(ctx context.Context) error {
	// Ctrl-C also kills the program that writes to the pipe, often in the middle of a line. The end of the input can
	// then arrive just before this process has handled the signal, and that fragment must not become a job.
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(signalCheckInterval):
	}

	if s.linesStored > 0 {
		fmt.Fprintf(s.stderr, "qserver: warning: the stream ended without a line end, so line %d may be incomplete\n",
			s.linesRead+1)
	}
	return nil
}

// addToBatch appends a line to the batch, without its line end.
func (s *lineSender) addToBatch(line []byte) error {
	var body []byte
	if s.raw {
		body = bytes.TrimSuffix(line, []byte("\n")) // keeps a CR
	} else {
		body = textfile.FirstLine(line) // strips LF or CRLF
		if err := s.checkFormat(body); err != nil {
			return err
		}
	}
	if len(bytes.TrimSpace(body)) == 0 {
		s.blankLines++
	}

	s.linesRead++
	message := s.template
	message.Base64 = body // the JSON encoder converts bytes to base64
	return json.NewEncoder(&s.batch).Encode(message)
}

// checkFormat warns, once, if the next line suggests that the input is not one message per line. It refuses a
// pretty-printed JSON array.
func (s *lineSender) checkFormat(line []byte) error {
	if s.warned {
		return nil
	}

	line = bytes.TrimSpace(line)
	lineNumber := s.linesRead + 1

	var advice string
	switch {
	case lineNumber == 1 && string(line) == "[":
		return errArrayLines
	case lineNumber == 1 && arrayStart.Match(line):
		advice = arrayAdvice
	case opensJSON(line):
		advice = fmt.Sprintf("line %d looks like a fragment of JSON; print each value on one line, as jq -c does",
			lineNumber)
	case isCutUTF16(line):
		advice = fmt.Sprintf("line %d looks like UTF-16 without a byte order mark; convert the whole file first: %s",
			lineNumber, convertUTF16)
	default:
		return nil
	}

	s.warned = true
	fmt.Fprintln(s.stderr, "qserver: warning: enqueuing each line as it is:", advice)
	return nil
}

// flush sends the batch of lines to the server and, with -json, prints the response. After a failure, it sends nothing
// more and always returns that error.
func (s *lineSender) flush(ctx context.Context) error {
	if s.sendErr != nil {
		return s.sendErr
	}
	if s.batch.Len() == 0 {
		return nil
	}

	enqueued, err := s.target.enqueueBatch(ctx, s.batch.Bytes())
	if refused, ok := errors.AsType[*remote.RefusedError](err); ok {
		s.renumber(refused)
	}

	s.batch = bytes.Buffer{} // not Reset: net/http may still be reading a request that was refused early
	s.linesStored += len(enqueued.IDs)
	if mayHaveTakenEffect(err) {
		err = fmt.Errorf("%w; lines %d to %d may or may not have been stored", err, s.linesStored+1, s.linesRead)
	}

	if s.asJSON {
		printErr := json.NewEncoder(s.stdout).Encode(enqueued)
		err = errors.Join(err, printErr)
	}

	s.sendErr = err
	return err
}

// renumber rewrites the line number in a refusal so that it refers to the whole input. The server numbers lines within
// the batch, and omits the number for the first line.
func (s *lineSender) renumber(refused *remote.RefusedError) {
	if s.linesStored == 0 {
		return // in the first batch, the numbers are the same
	}

	lineInBatch := len(refused.IDs) + 1
	lineInInput := s.linesStored + lineInBatch

	// The text has the form "ADDRESS: line 3: REASON".
	address, reason, _ := strings.Cut(refused.Text, ": ")
	reason = strings.TrimPrefix(reason, fmt.Sprintf("line %d: ", lineInBatch))
	refused.Text = fmt.Sprintf("%s: line %d: %s", address, lineInInput, reason)
}

// mayHaveTakenEffect reports whether a request failed after it may have reached the server, and without a definite
// refusal.
func mayHaveTakenEffect(err error) bool {
	if errors.Is(err, qserver.ErrUnknownOutcome) {
		return true
	}
	if netErr, ok := errors.AsType[*net.OpError](err); ok && netErr.Op == "dial" {
		return false // no connection, so nothing was sent
	}

	noNodeTookIt := errors.Is(err, remote.ErrNoNode) || errors.Is(err, qserver.ErrUnavailable)
	return cli.ExitCode(err) == cli.ExitUnavailable && !noNodeTookIt
}
