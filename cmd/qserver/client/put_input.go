package client

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"sync"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/internal/textfile"
)

const (
	smallBody   = 4 << 20 // a body up to this size is sent without requesting the server's limit first
	largestBody = 2 << 30 // no -max-item-size allows more
)

// bodyLimit returns the server's -max-item-size.
type bodyLimit func() (int64, error)

// newBodyLimit returns a bodyLimit that requests the limit on first use, by enqueuing an empty stream. That request
// needs the same permission as the message, and reaches the same node.
func newBodyLimit(ctx context.Context, server *remote.Server, queue string) bodyLimit {
	return sync.OnceValues(func() (int64, error) {
		ctx, cancel := context.WithTimeout(ctx, remote.ChangeTimeout)
		defer cancel()

		uri := queuePath(queue, "messages")
		response, err := server.Open(ctx, http.MethodPost, uri, "application/x-ndjson", []byte("\n"))
		if err != nil {
			return 0, err
		}
		defer response.Body.Close()

		header := response.Header.Get(apitypes.MaxItemSizeHeader)
		limit, err := strconv.ParseInt(header, 10, 64)
		if err != nil {
			return largestBody, nil // a proxy may drop the header
		}
		return limit, nil
	})
}

// readBody reads all of standard input as one message. fetchLimit asks the server for its size limit, so it is called
// only if the input exceeds smallBody.
func readBody(stdin *os.File, fetchLimit bodyLimit) ([]byte, error) {
	body, err := io.ReadAll(io.LimitReader(stdin, smallBody+1))
	if err != nil {
		return body, inputError("standard input", err)
	}
	if len(body) <= smallBody {
		return body, nil
	}

	maxSize, err := fetchLimit()
	if err != nil {
		return nil, err
	}

	body, err = textfile.ReadRest(body, stdin, maxSize)
	if err != nil {
		return body, inputError("standard input", err)
	}
	return body, nil
}

// readLine returns the next line of standard input, including its line end. The last line has none, and is returned
// with io.EOF.
func readLine(stdin *bufio.Reader, lineNumber int, limit bodyLimit) ([]byte, error) {
	var pieces [][]byte
	var size int64
	for {
		piece, readErr := stdin.ReadSlice('\n')
		size += int64(len(piece))
		if err := checkLineSize(lineNumber, pieces, size, limit); err != nil {
			return nil, err
		}

		switch readErr {
		case bufio.ErrBufferFull: // the line continues
			pieces = append(pieces, bytes.Clone(piece)) // the next read overwrites piece
		case nil, io.EOF:
			pieces = append(pieces, piece)
			return bytes.Join(pieces, nil), readErr
		default:
			return nil, inputError("standard input", readErr)
		}
	}
}

// checkLineSize returns an error if a line of size bytes, which starts with pieces, exceeds the server's maximum
// message size. Lines up to smallBody are not checked, because limit has to ask the server for that size.
func checkLineSize(lineNumber int, pieces [][]byte, size int64, limit bodyLimit) error {
	if size <= smallBody {
		return nil
	}

	maxSize, err := limit()
	if err != nil {
		return err
	}

	// size includes the line end, which does not count toward the limit.
	if size-int64(len("\r\n")) > maxSize {
		return lineTooLongError(lineNumber, pieces, maxSize)
	}
	return nil
}

// lineTooLongError returns the error for a line that exceeds maxSize. pieces holds the start of that line.
func lineTooLongError(lineNumber int, pieces [][]byte, maxSize int64) error {
	inputName := fmt.Sprintf("line %d of standard input", lineNumber)
	err := inputError(inputName, textfile.TooLargeError{Limit: maxSize})

	if lineNumber == 1 && arrayStart.Match(pieces[0]) {
		return fmt.Errorf("%w; %s", err, arrayAdvice)
	}
	return err
}

// arrayStart matches the first line of a JSON array of objects. A whole message may also begin like that.
var arrayStart = regexp.MustCompile(`^\s*\[\s*(\{|$)`)

const arrayAdvice = "the input looks like a JSON array, but -lines expects NDJSON, with one message per line; convert it with: jq -c '.[]' FILE"

// opensJSON reports whether a trimmed line starts a JSON value that continues on the next line.
func opensJSON(line []byte) bool {
	if bytes.HasPrefix(line, []byte(`{"`)) {
		lastByte := line[len(line)-1:]
		return bytes.ContainsAny(lastByte, ",{[")
	}
	return string(line) == "{" || string(line) == "["
}

const convertUTF16 = "iconv -f UTF-16 -t UTF-8 FILE"

// isCutUTF16 reports whether a line starts or ends with a zero byte, which is the other half of an LF in UTF-16.
func isCutUTF16(line []byte) bool {
	return bytes.HasPrefix(line, []byte{0}) || bytes.HasSuffix(line, []byte{0})
}

// inputError adds the name of an input, such as "standard input", to an error from reading it. It returns nil if err is
// nil.
func inputError(name string, err error) error {
	if err == nil {
		return nil
	}

	if _, tooLarge := errors.AsType[textfile.TooLargeError](err); tooLarge {
		err = fmt.Errorf("message too large: %s is %w (the server's -max-item-size)", name, err)
		return cli.WithCode(cli.ExitNotDone, err)
	}
	return fmt.Errorf("%s: %w", name, err)
}
