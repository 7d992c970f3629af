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
func appendLine(b []byte, a *apitypes.Attempt) line {
	b = append(b, linePrefix...)
	b = a.Time.UTC().AppendFormat(b, timeLayout)
	b = append(b, '"')

	b = appendStringField(b, queueKey, a.Queue)
	b = appendStringField(b, escapedKey, a.QueueEscaped)
	b = append(b, idKey...)
	b = strconv.AppendUint(b, a.ID, 10)
	b = appendStringField(b, jobIDKey, a.JobID)
	b = append(b, `,"attempt":`...)
	b = strconv.AppendUint(b, uint64(a.Attempt), 10)
	b = appendStringField(b, classKey, a.Class)

	b = appendStringField(b, outcomeKey, a.Outcome)
	b = appendStringField(b, errorKey, a.Error)
	b = append(b, `,"wait_ms":`...)
	b = strconv.AppendInt(b, a.WaitMS, 10)
	b = append(b, `,"run_ms":`...)
	b = strconv.AppendFloat(b, a.RunMS, 'f', -1, 64)

	b = appendStringField(b, `,"worker":`, a.Worker)
	b = appendStringField(b, traceKey, a.Trace)
	b = appendStringField(b, argumentsKey, a.Arguments)
	if a.Truncated {
		b = append(b, truncatedField...)
	}
	return append(b, "}\n"...)
}

// appendStringField appends key and the quoted value, unless the value is empty.
func appendStringField(b []byte, key, value string) []byte {
	if value == "" {
		return b
	}
	b = append(b, key...)
	b = append(b, '"')
	b = appendEscaped(b, value)
	return append(b, '"')
}

// appendEscaped appends text as the contents of a JSON string, using only escapes that JSON and Go share. It replaces
// invalid UTF-8 with U+FFFD.
func appendEscaped(b []byte, text string) []byte {
	for {
		n := 0
		for n < len(text) && needsNoEscape[text[n]] {
			n++
		}
		b = append(b, text[:n]...)
		if n == len(text) {
			return b
		}

		r, size := utf8.DecodeRuneInString(text[n:])
		text = text[n+size:]
		switch {
		case r == '"' || r == '\\':
			b = append(b, '\\', byte(r))
		case r == '\n':
			b = append(b, `\n`...)
		case unicode.IsControl(r):
			b = fmt.Appendf(b, `\u%04x`, r)
		default:
			b = utf8.AppendRune(b, r)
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
	return len(l) > timeEnd && bytes.HasPrefix(l, []byte(linePrefix)) && bytes.HasSuffix(l, []byte("}\n")) && bytes.IndexByte(l, 0) < 0
}

// timestamp returns the time as text, which sorts chronologically.
func (l line) timestamp() []byte { return l[len(linePrefix):timeEnd] }

func timestampOf(ns int64) []byte { return fromNanos(ns).AppendFormat(nil, timeLayout) }

// nanos returns the entry's time in Unix ns, and whether it could be parsed.
func (l line) nanos() (int64, bool) {
	t, err := time.Parse(time.RFC3339, string(l.timestamp()))
	return t.UnixNano(), err == nil
}

// ids returns the message ID and the job ID. The job ID is still JSON-escaped, and nil if there is none.
func (l line) ids() (id uint64, jobID []byte) {
	_, rest, _ := bytes.Cut(l[timeEnd:], []byte(idKey))
	for ; len(rest) > 0 && rest[0] != ','; rest = rest[1:] {
		id = id*10 + uint64(rest[0]-'0')
	}
	if rest, ok := bytes.CutPrefix(rest, []byte(jobIDKey)); ok {
		jobID = leadingString(rest)
	}
	return id, jobID
}

// leadingString returns what is between the quotes of the string with which b starts.
func leadingString(b []byte) []byte {
	for i := 1; i < len(b); i++ {
		switch b[i] {
		case '\\':
			i++
		case '"':
			return b[1:i]
		}
	}
	return nil
}

// text returns the decoded value of the string field that starts with key, such as classKey, or "" if it is absent.
func (l line) text(key string) string {
	_, rest, _ := bytes.Cut(l[timeEnd:], []byte(key))
	text := string(leadingString(rest))
	if strings.Contains(text, `\`) {
		text, _ = strconv.Unquote(`"` + text + `"`)
	}
	return text
}

// queue returns the exact queue name, even if it is not valid UTF-8.
func (l line) queue() string {
	name := l.text(queueKey)
	if strings.ContainsRune(name, utf8.RuneError) {
		name, _ = url.PathUnescape(l.text(escapedKey))
	}
	return name
}

// eachLine calls use with all of r, including torn lines and the pieces of overlong ones, until it returns an error.
func eachLine(r *bufio.Reader, use func(line) error) error {
	for {
		l, err := r.ReadSlice('\n')
		if len(l) > 0 {
			if err := use(l); err != nil {
				return err
			}
		}
		if err == io.EOF {
			return nil
		} else if err != nil && err != bufio.ErrBufferFull {
			return err
		}
	}
}

const truncatedField = `,"truncated":true`

func (l line) truncated() bool { return bytes.HasSuffix(l, []byte(truncatedField+"}\n")) }
