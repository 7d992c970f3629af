package kyoto

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"qserver/admin/routes"
)

// A body above smallBodyBytes occupies one of largeSlots until its response is written, which bounds the memory of all
// such calls.
const (
	maxBodyBytes   = 1 << 20
	smallBodyBytes = 64 << 10
	largeSlots     = 2
	slotTimeout    = 20 * time.Second // shorter than the HTTP server's read timeout
)

// input collects the parameters of a call.
type input struct {
	route  routes.Route
	values map[string]string
	err    error // set if a procedure that changes the store would ignore a parameter
}

// add records a parameter, replacing any earlier value. It sets in.err if the procedure would ignore the parameter, and
// so change more than the client intends.
func (in *input) add(key, value string) {
	earlier, repeated := in.values[key]
	in.values[key] = value

	name := strings.TrimPrefix(in.route.Path, routes.RPCPrefix)
	deletes := in.route.Has(routes.Mutates) && name != "synchronize"
	narrows := routes.IsSelector(key) || (value != "" && routes.IsInstruction(key)) // as in queue=mail
	namesTarget := key == "DB" || key == "ts"                                       // the database, or a cutoff time

	switch {
	case in.route.AsksForDryRun(key, value):
		in.refuse(key, "would be ignored: "+name+" has no dry run")
	case !deletes: // to read or synchronize more than was requested loses nothing
	case narrows:
		in.refuse(key, "would be ignored: "+name+" applies to the whole server")
	case namesTarget && repeated && value != earlier:
		in.refuse(key, "has several values: give one")
	}
}

// refuse sets in.err, so that the call fails with status 400 and says what is wrong with the parameter key.
func (in *input) refuse(key, reason string) {
	in.err = &rpcError{code: http.StatusBadRequest, message: "parameter " + key + " " + reason}
}

// readInput returns the parameters of a call to the named procedure. They come from the query and from the body of a
// POST, which takes precedence.
//
// It returns an error for a parameter that the procedure does not support but cannot safely ignore, such as dry_run or
// queue=mail on a deletion.
func (c *call) readInput(procedure string) (map[string]string, error) {
	// A procedure has the same effect with any method, so the rules of its POST route apply. in.add checks each
	// parameter against them, and sets in.err.
	match := findRoute(http.MethodPost, procedure)
	in := input{route: match.Route, values: map[string]string{}}
	decodeForm(in.add, c.r.URL.RawQuery)
	if c.r.Method != http.MethodPost {
		return in.values, in.err
	}

	body, err := c.readBody()
	if err != nil {
		return nil, err
	}

	bodyType, codec := mediaType(c.r.Header.Get("Content-Type"))
	switch bodyType {
	case formType:
		decodeForm(in.add, body)
	case tsvType:
		decodeTSV(in.add, body, codec)
	default:
		// A body of any other type is ignored, provided that this is safe.
		if in.route.Has(routes.Mutates) && in.mentionsSafetyParameter(body) {
			return nil, &rpcError{
				code:    http.StatusBadRequest,
				message: "the body would be ignored: its Content-Type must be " + formType + " or " + tsvType,
			}
		}
	}
	return in.values, in.err
}

// readBody returns the request's body, which may have up to maxBodyBytes. To limit memory, it waits for a slot before
// it reads the rest of a large one.
func (c *call) readBody() (string, error) {
	var body strings.Builder
	source := http.MaxBytesReader(c.w, c.r.Body, maxBodyBytes)

	// One byte beyond the limit shows that the body is large.
	size, err := io.Copy(&body, io.LimitReader(source, smallBodyBytes+1))
	isLarge := err == nil && size > smallBodyBytes
	if isLarge {
		if !c.largeBodySlot.acquire(c.r.Context()) {
			return "", &rpcError{
				code:    http.StatusServiceUnavailable,
				message: "too many large requests at once; try again later",
			}
		}
		_, err = io.Copy(&body, source)
	}

	if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return "", &rpcError{code: http.StatusRequestEntityTooLarge, message: "body too large"}
	}
	if err != nil {
		return "", &rpcError{code: http.StatusBadRequest, message: "cannot read the request body"}
	}
	return body.String(), nil
}

// slot is a call's claim on Handler.largeBodySlots. It is separate from the call so that the decoded input can be freed
// while the response is written.
type slot struct {
	pool chan struct{}
	held bool
}

// acquire waits for a free slot in the pool, and reports whether it got one before slotTimeout passed or ctx ended.
func (s *slot) acquire(ctx context.Context) bool {
	select {
	case s.pool <- struct{}{}:
		s.held = true
	case <-time.After(slotTimeout):
	case <-ctx.Done():
	}
	return s.held
}

// release frees the slot if acquire got one. It must be called only once.
func (s *slot) release() {
	if s.held {
		<-s.pool
	}
}

// mentionsSafetyParameter reports whether a body of unknown format names a parameter that changes what a procedure
// does.
func (in *input) mentionsSafetyParameter(body string) bool {
	// Split the body so that JSON, forms and TSV all yield each name followed by its value.
	isSeparator := func(char rune) bool { return strings.ContainsRune("{}\":,=& \t\r\n", char) }

	previous := ""
	for word := range strings.FieldsFuncSeq(body, isSeparator) {
		isOption := word == "command" || word == "hard" || word == "ts"        // of synchronize and ulog_remove
		isOtherDatabase := previous == "DB" && word != "0"                     // the only database has the number 0
		mustNotIgnore := routes.IsSelector(word) || routes.IsInstruction(word) // such as "queue"
		if isOption || mustNotIgnore || isOtherDatabase {
			return true
		}
		if in.route.AsksForDryRun(previous, word) {
			return true
		}

		previous = word
	}
	return false
}
