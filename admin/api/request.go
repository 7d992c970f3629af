package api

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"qserver/access"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/internal/textfile"
	"qserver/internal/value"
)

const (
	maxBodyBytes = 64 << 10 // of most JSON requests; messages and recurring jobs have their own limits
	defaultLimit = 100      // rows on a page
	maxLimit     = 1000     // the largest page that a client may request
)

// request holds the state of one API request. It is not safe for concurrent use.
type request struct {
	*http.Request
	w       http.ResponseWriter
	handler *Handler
	store   Store
	user    access.User
	names
	permission access.Permission // the permission that the endpoint requires
	auditEntry apitypes.Change   // what the handler has changed, for the audit log
	jobError   string            // a part of auditEntry.Text that quotes a job's error, which the server's log omits
	heldSlots  []semaphore       // the semaphores that the request has acquired
}

// readJSON decodes a JSON body of at most limit bytes into dest. Unknown or repeated fields and trailing data are
// errors.
func (r *request) readJSON(limit int64, dest any) error {
	invalidBody := func(err error) error {
		if err == io.EOF {
			err = errors.New("it is empty")
		}
		return badRequest{fmt.Errorf("invalid body: %w", err)}
	}

	limitedBody := http.MaxBytesReader(r.w, r.Body, limit)
	in := input{req: r, source: bufio.NewReader(limitedBody), limit: int(limit)}
	body, err := in.next()
	if err != nil {
		return invalidBody(err)
	}

	body = textfile.Decode(body)
	repeatedErr := checkRepeatedFields(body, requestDepth)
	decodeErr := decodeStrict(body, dest)
	if err := cmp.Or(repeatedErr, decodeErr); err != nil {
		return invalidBody(err)
	}
	return nil
}

var errNotUTF8 = errors.New("it is not UTF-8; a field whose name ends in _escaped can have a queue's name percent-encoded, with any bytes")

// inOnePass accepts the same JSON as package json, in a third of the time: it does not check the syntax beforehand.
var inOnePass = jsonv2.JoinOptions(
	json.DefaultOptionsV1(), json.ReportErrorsWithLegacySemantics(false), jsonv2.RejectUnknownMembers(true),
)

// decodeStrict decodes one JSON value into dest. Invalid UTF-8, unknown fields and trailing data are errors.
func decodeStrict(body []byte, dest any) error {
	if !utf8.Valid(body) { // package json would change the bytes
		return errNotUTF8
	}

	if jsonv2.Unmarshal(body, dest, inOnePass) == nil {
		return nil
	}

	// Decode again, for the errors of package json, which explainJSON knows.
	decoder := json.NewDecoder(bytes.NewReader(body))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(dest); err != nil {
		return explainJSON(err)
	}

	if _, err := decoder.Token(); err != io.EOF {
		return errors.New("unexpected data after the JSON value")
	}
	return nil
}

// readOptionalJSON decodes a JSON body of at most limit bytes into dest. Without a body, it leaves dest unchanged.
func (r *request) readOptionalJSON(limit int64, dest any) error {
	if r.ContentLength == 0 {
		return nil
	}
	return r.readJSON(limit, dest)
}

// parseQuery returns the URL's query parameters. Unlike URL.Query, it refuses malformed ones instead of dropping them.
func (r *request) parseQuery() (url.Values, error) {
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, badRequest{errors.New("malformed query")}
	}
	return query, nil
}

// beginList begins a list request, and returns its query and page size. It waits for a token of Handler.listSlots and
// sets the write deadline.
func (r *request) beginList() (query url.Values, limit int, err error) {
	if query, err = r.parseQuery(); err != nil {
		return nil, 0, err
	}

	if err := r.acquire(r.handler.listSlots); err != nil {
		return nil, 0, err
	}
	r.resetWriteDeadline()

	limit = defaultLimit
	if text := query.Get("limit"); text != "" {
		limit, err = value.ParseCount(text, 1, maxLimit)
		if err != nil {
			return nil, 0, badRequest{errors.New("limit must be 1 to " + strconv.Itoa(maxLimit))}
		}
	}
	return query, limit, nil
}

// nextPageURL returns the URL of the page that follows the cursor `after`. It modifies query.
func (r *request) nextPageURL(query url.Values, after string) string {
	query.Set("after", after)
	return r.proxyPrefix() + r.URL.EscapedPath() + "?" + query.Encode()
}

// parseDurationField parses the value of the named field as a duration in the range [least, most]. An empty value
// yields 0.
func parseDurationField(name, given string, least, most time.Duration) (duration time.Duration, err error) {
	if given == "" {
		return 0, nil
	}

	setDuration := value.Duration(&duration, least, most)
	if err := setDuration(given); err != nil {
		return 0, badRequest{fmt.Errorf("%s is %q; it must be a duration from %s to %s, such as 10s", name, given,
			value.FormatDuration(least), value.FormatDuration(most))}
	}
	return duration, nil
}

// validUTF8 replaces invalid UTF-8 in a name or error with the replacement character, so that JSON can carry it.
func validUTF8(name string) string { return strings.ToValidUTF8(name, "\uFFFD") }

// escapeName percent-encodes a name for paths and queries. Every byte except A-Z a-z 0-9 - _ . ~ becomes %XX, as do the
// dots of the names "." and "..".
func escapeName(name string) string {
	if name == "." || name == ".." {
		return strings.Repeat("%2E", len(name))
	}
	return strings.ReplaceAll(url.QueryEscape(name), "+", "%20")
}

// bodyText returns a message body as a string, or "" if it is not valid UTF-8.
func bodyText(body []byte) string {
	if utf8.Valid(body) {
		return string(body)
	}
	return ""
}

// unixMilliOrZero returns t in Unix milliseconds, or 0 for the zero time.
func unixMilliOrZero(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixMilli()
}

// marshal encodes one of the API's own values as JSON, and panics if that fails.
func marshal(v any) []byte {
	encoded, err := json.Marshal(v)
	if err != nil {
		panic(err) // our own types always marshal
	}
	return encoded
}

// writeList responds with {NAME: […], "next": "…"}. name is written unescaped, so it must be safe in a JSON string. An
// empty nextURL is omitted. Each value in extras must encode as a JSON object, whose fields are added to the response.
// Rows are encoded one at a time, because a page can take many megabytes, which a stalled client must not keep in
// memory. If a row cannot be written, writeList stops silently, because the response has already begun.
func writeList[T any](w http.ResponseWriter, name string, rows []T, toJSON func(*T) any, nextURL string, extras ...any) {
	w.Header().Set("Content-Type", "application/json")
	io.WriteString(w, `{"`+name+`":[`)
	if err := writeListRows(w, rows, toJSON); err != nil {
		return
	}
	io.WriteString(w, "]")

	for _, extra := range extras {
		writeFieldsOf(w, extra)
	}
	if nextURL != "" {
		io.WriteString(w, `,"next":`)
		w.Write(marshal(nextURL))
	}
	io.WriteString(w, "}\n")
}

// rowAsIs returns row unchanged. Pass it to writeList for rows that need no conversion.
func rowAsIs[T any](row *T) any { return row }

// writeListRows writes the rows as JSON, separated by commas.
func writeListRows[T any](w io.Writer, rows []T, toJSON func(*T) any) error {
	for i := range rows {
		if i > 0 {
			io.WriteString(w, ",")
		}

		var err error
		switch row := toJSON(&rows[i]).(type) {
		case rowWithBody:
			err = httpjson.WriteWithBody(w, marshal(row.row), row.body)
		default:
			_, err = w.Write(marshal(row))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// rowWithBody is a message for writeList whose body may be too large to encode at once. row has an empty body_base64.
type rowWithBody struct {
	row  any
	body []byte
}

// writeFieldsOf continues an open JSON object with the fields of v, if it has any.
func writeFieldsOf(w io.Writer, v any) {
	object := marshal(v)
	if len(object) <= len("{}") {
		return
	}

	fields := object[1 : len(object)-1] // without the braces
	io.WriteString(w, ",")
	w.Write(fields)
}

// queueName returns the queue that a request names as text, in percent-encoded form, or both. The encoded form can
// carry any bytes. If both are given, they must agree.
func queueName(name, escaped string) (string, error) {
	if escaped == "" {
		return name, nil
	}

	plain, err := url.PathUnescape(escaped)
	namesDisagree := name != "" && name != validUTF8(plain)
	if err != nil || namesDisagree {
		return "", badRequest{fmt.Errorf("the escaped name %q is malformed or does not match %q", escaped, name)}
	}
	return plain, nil
}
