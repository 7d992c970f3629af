package joblog

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net/url"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"qserver/internal/apitypes"
)

const (
	maxLine    = 64 << 10
	linePrefix = `{"time":"`
	timeLayout = "2006-01-02T15:04:05.000000000Z"
	timeEnd    = len(linePrefix) + len(timeLayout)
)

// The starts of the fields that a search reads. None can occur inside a string, whose quotes are escaped.
const (
	queueKey     = `,"queue":`
	escapedKey   = `,"queue_escaped":`
	idKey        = `,"id":`
	jobIDKey     = `,"job_id":`
	classKey     = `,"class":`
	outcomeKey   = `,"outcome":`
	errorKey     = `,"error":`
	traceKey     = `,"trace":`
	argumentsKey = `,"arguments":`
)

// line is the JSON of an apitypes.Attempt and a newline. Each value has one spelling, so a search need not decode it.
type line []byte

// appendLine appends an attempt as one line of JSON. Searches match these bytes without decoding them, so each value
// must have only one spelling.
func appendLine(buf []byte, attempt *apitypes.Attempt) line {
	buf = append(buf, linePrefix...)
	buf = attempt.Time.UTC().AppendFormat(buf, timeLayout)
	buf = append(buf, '"')

	buf = appendStringField(buf, queueKey, attempt.Queue)
	buf = appendStringField(buf, escapedKey, attempt.QueueEscaped)
	buf = append(buf, idKey...)
	buf = strconv.AppendUint(buf, attempt.ID, 10)
	buf = appendStringField(buf, jobIDKey, attempt.JobID)
	buf = append(buf, `,"attempt":`...)
	buf = strconv.AppendUint(buf, uint64(attempt.Attempt), 10)
	buf = appendStringField(buf, classKey, attempt.Class)

	buf = appendStringField(buf, outcomeKey, attempt.Outcome)
	buf = appendStringField(buf, errorKey, attempt.Error)
	buf = append(buf, `,"wait_ms":`...)
	buf = strconv.AppendInt(buf, attempt.WaitMS, 10)
	buf = append(buf, `,"run_ms":`...)
	buf = strconv.AppendFloat(buf, attempt.RunMS, 'f', -1, 64)

	buf = appendStringField(buf, `,"worker":`, attempt.Worker)
	buf = appendStringField(buf, traceKey, attempt.Trace)
	buf = appendStringField(buf, argumentsKey, attempt.Arguments)
	if attempt.Truncated {
		buf = append(buf, truncatedField...)
	}

	return append(buf, "}\n"...)
}

// appendStringField appends key and the quoted value, unless the value is empty.
func appendStringField(buf []byte, key, value string) []byte {
	if value == "" {
		return buf
	}

	buf = append(buf, key...)
	buf = append(buf, '"')
	buf = appendEscaped(buf, value)
	return append(buf, '"')
}

// appendEscaped appends text as the contents of a JSON string, using only escapes that JSON and Go share. It replaces
// invalid UTF-8 with U+FFFD.
func appendEscaped(buf []byte, text string) []byte {
	for {
		// Copy the bytes that need no escape in one piece.
		plainLen := 0
		for plainLen < len(text) && needsNoEscape[text[plainLen]] {
			plainLen++
		}
		buf = append(buf, text[:plainLen]...)
		if plainLen == len(text) {
			return buf
		}

		char, size := utf8.DecodeRuneInString(text[plainLen:])
		text = text[plainLen+size:]
		switch {
		case char == '"' || char == '\\':
			buf = append(buf, '\\', byte(char))
		case char == '\n':
			buf = append(buf, `\n`...)
		case unicode.IsControl(char):
			buf = fmt.Appendf(buf, `\u%04x`, char)
		default:
			buf = utf8.AppendRune(buf, char)
		}
	}
}

// needsNoEscape holds the ASCII characters that need no escape.
var needsNoEscape = func() (set [256]bool) {
	for c := ' '; c <= '~'; c++ {
		set[c] = c != '"' && c != '\\'
	}
	return set
}()

// wellFormed reports whether l starts and ends like an entry, and has no NUL byte. The other methods assume that it
// does.
func (l line) wellFormed() bool {
	if len(l) <= timeEnd { // too short to hold a timestamp
		return false
	}

	looksLikeEntry := bytes.HasPrefix(l, []byte(linePrefix)) && bytes.HasSuffix(l, []byte("}\n"))
	return looksLikeEntry && bytes.IndexByte(l, 0) < 0
}

// timestamp returns the time as text, which sorts chronologically.
func (l line) timestamp() []byte { return l[len(linePrefix):timeEnd] }

// timestampOf formats a time as the log's lines do, so that it can be compared with them without parsing.
func timestampOf(unixNanos int64) []byte { return fromNanos(unixNanos).AppendFormat(nil, timeLayout) }

// nanos returns the entry's time in Unix ns, and whether it could be parsed.
func (l line) nanos() (int64, bool) {
	parsed, err := time.Parse(time.RFC3339, string(l.timestamp()))
	return parsed.UnixNano(), err == nil
}

// ids returns the message ID and the job ID. The job ID is still JSON-escaped, and nil if there is none.
func (l line) ids() (id uint64, jobID []byte) {
	_, rest, _ := bytes.Cut(l[timeEnd:], []byte(idKey))

	// Parse the decimal digits up to the next field.
	for len(rest) > 0 && rest[0] != ',' {
		digit := uint64(rest[0] - '0')
		id = id*10 + digit
		rest = rest[1:]
	}

	// The job ID, if any, is that next field.
	if afterKey, ok := bytes.CutPrefix(rest, []byte(jobIDKey)); ok {
		jobID = leadingString(afterKey)
	}

	return id, jobID
}

// leadingString returns the contents of the JSON string with which text starts, without decoding its escapes. It
// returns nil if there is no closing quote.
func leadingString(text []byte) []byte {
	for i := 1; i < len(text); i++ {
		switch text[i] {
		case '\\':
			i++ // skip the escaped character, which may be a quote
		case '"':
			return text[1:i]
		}
	}

	return nil
}

// stringField returns the decoded value of the string field that starts with key, such as classKey, or "" if it is absent.
func (l line) stringField(key string) string {
	_, rest, _ := bytes.Cut(l[timeEnd:], []byte(key))
	text := string(leadingString(rest))
	if strings.Contains(text, `\`) {
		text, _ = strconv.Unquote(`"` + text + `"`)
	}

	return text
}

// queue returns the exact queue name, even if it is not valid UTF-8.
func (l line) queue() string {
	name := l.stringField(queueKey)
	if strings.ContainsRune(name, utf8.RuneError) { // invalid bytes survive only in the percent-encoded field
		name, _ = url.PathUnescape(l.stringField(escapedKey))
	}
	return name
}

// eachLine calls use with each line from reader, until use returns an error. It also passes an unfinished last line,
// and the pieces of a line that exceeds the reader's buffer.
func eachLine(reader *bufio.Reader, use func(line) error) error {
	for {
		text, err := reader.ReadSlice('\n')
		if len(text) > 0 {
			if err := use(text); err != nil {
				return err
			}
		}

		if err == io.EOF {
			return nil
		}
		if err != nil && err != bufio.ErrBufferFull {
			return err
		}
	}
}

const truncatedField = `,"truncated":true`

// truncated reports whether the entry's arguments were shortened or left out. That flag is always the last field.
func (l line) truncated() bool { return bytes.HasSuffix(l, []byte(truncatedField+"}\n")) }
