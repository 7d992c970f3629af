package kyoto

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"qserver/admin/routes"
	"qserver/storage"
)

// statusLogicalError is Kyoto Tycoon's "Logical Inconsistency": the request was valid, but was not carried out.
const statusLogicalError = 450

// call is one call of a procedure.
type call struct {
	handler *Handler
	w       http.ResponseWriter
	r       *http.Request
	in      map[string]string
	out     map[string]string
	store   Store // nil where the procedure needs none

	largeBodySlot *slot
}

// procedure describes one RPC. run fills in call.out or returns a *rpcError.
type procedure struct {
	needsStore bool // needs the store
	takesDB    bool // has a DB argument, which must name ours
	run        func(context.Context, *call) error
}

var procedures = map[string]procedure{
	"void":        {run: func(context.Context, *call) error { return nil }},
	"echo":        {run: echo},
	"report":      {needsStore: true, run: report},
	"status":      {needsStore: true, takesDB: true, run: status},
	"clear":       {needsStore: true, takesDB: true, run: purge},
	"synchronize": {needsStore: true, takesDB: true, run: synchronize},
	"ulog_list":   {needsStore: true, run: logList},
	"ulog_remove": {needsStore: true, run: logRemove},
}

// rpcError is an error with the HTTP status that Kyoto Tycoon's clients expect.
type rpcError struct {
	code    int
	message string
}

func (e *rpcError) Error() string { return e.message }

// Kyoto Tycoon's database error codes.
const (
	codeNoPermission = 4
	codeLogicalError = 8
	codeSystemError  = 9
)

// dbError formats a database error as Kyoto Tycoon does, as in "DB: 4: no permission: clear not allowed".
func dbError(httpStatus, dbCode int, name, message string) *rpcError {
	return &rpcError{code: httpStatus, message: fmt.Sprintf("DB: %d: %s: %s", dbCode, name, message)}
}

// systemError converts a failure of the server to Kyoto Tycoon's "system error", with HTTP status 500.
func systemError(err error) *rpcError {
	return dbError(http.StatusInternalServerError, codeSystemError, "system error", err.Error())
}

// logicError returns Kyoto Tycoon's error for a request that was valid, but was not carried out.
func logicError(message string) *rpcError {
	return dbError(statusLogicalError, codeLogicalError, "logical inconsistency", message)
}

// ServeHTTP calls the procedure that the path names.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name := strings.TrimPrefix(r.URL.Path, routes.RPCPrefix)
	proc, ok := procedures[name]
	route := findRoute(r.Method, name) // checks the HTTP method, and supplies the reason for a refusal
	if !ok || route.Handler != routes.RPC {
		status, reason := route.Refusal(w.Header())
		Refuse(w, status, reason)
		return
	}

	c := &call{
		handler:       h,
		w:             w,
		r:             r,
		out:           map[string]string{},
		largeBodySlot: &slot{pool: h.largeBodySlots},
	}
	defer c.largeBodySlot.release()

	if err := c.prepare(proc, name); err != nil {
		c.writeError(name, err)
		return
	}
	if err := proc.run(r.Context(), c); err != nil {
		c.writeError(name, err)
		return
	}

	writeTSV(w, http.StatusOK, c.out)
}

// writeError responds with the status and message of an rpcError. Any other error is reported as a system error.
func (c *call) writeError(procedure string, err error) {
	rpcErr, ok := errors.AsType[*rpcError](err)
	if !ok {
		rpcErr = systemError(err)
	}

	if rpcErr.code == http.StatusInternalServerError {
		c.handler.Log.Error("procedure failed", "procedure", procedure, "peer", c.r.RemoteAddr, "error", err)
	}
	Refuse(c.w, rpcErr.code, rpcErr.message)
}

// Refuse writes an error response, which is a single record with the key ERROR.
func Refuse(w http.ResponseWriter, code int, message string) {
	writeTSV(w, code, map[string]string{"ERROR": message})
}

// findRoute looks up a procedure, such as "clear", in the server's table of HTTP routes.
func findRoute(method, procedure string) routes.Match {
	return routes.Find(method, &url.URL{Path: routes.RPCPrefix + procedure})
}

// prepare reads the call's parameters into c.in, and sets c.store if the procedure needs it. It returns an error if the
// procedure cannot run, for example during recovery.
func (c *call) prepare(proc procedure, name string) error {
	var err error
	if c.in, err = c.readInput(name); err != nil {
		return err
	}

	// In Kyoto Tycoon, these parameters make a call wait on a condition variable or signal one.
	for _, key := range []string{"WAIT", "SIGNAL"} {
		if _, ok := c.in[key]; ok && name != "echo" {
			return &rpcError{code: http.StatusNotImplemented, message: "not implemented: " + key}
		}
	}

	if !proc.needsStore {
		return nil
	}

	c.store = c.handler.Store()
	if c.store == nil {
		return &rpcError{code: http.StatusServiceUnavailable, message: c.handler.Recovering()}
	}

	if proc.takesDB && !isDatabase(c.in["DB"], c.store.Stats().Path) {
		return &rpcError{code: http.StatusBadRequest, message: "no such database"}
	}
	return nil
}

// isDatabase reports whether a DB argument names the only database, which is at path. It may be empty, the number 0, or
// the base name of path.
func isDatabase(db, path string) bool {
	if db == "" || db == filepath.Base(path) {
		return true
	}

	number, err := strconv.ParseUint(db, 10, 64)
	return err == nil && number == 0
}

// echo implements the procedure "echo", which responds with its own parameters.
func echo(_ context.Context, c *call) error {
	c.out = c.in
	return nil
}

// purge implements the procedure "clear", which purges all queues.
func purge(_ context.Context, c *call) error {
	// Merely following a link must not purge the queues.
	if c.r.Method == http.MethodGet && c.handler.FromBrowser(c.r) {
		return &rpcError{code: http.StatusForbidden, message: "a browser cannot call clear with GET: use POST"}
	}
	if !c.handler.AllowClear {
		return dbError(statusLogicalError, codeNoPermission, "no permission", "clear not allowed")
	}

	purged, err := c.store.PurgeAll()
	if err != nil {
		return systemError(err)
	}

	c.handler.Log.Info("all queues purged", "messages", purged, "peer", c.r.RemoteAddr)
	return nil
}

// logList implements ulog_list. It maps the path of each update log file to "SIZE:MTIME", in bytes and Unix ns.
func logList(_ context.Context, c *call) error {
	for _, file := range c.store.LogFiles() {
		c.out[file.Path] = fmt.Sprintf("%d:%d", file.Size, file.Modified.UnixNano())
	}
	return nil
}

// logRemove implements ulog_remove. It removes all unneeded update log files if any of them was last modified at or
// before ts (Unix ns, by default now). The server may remove such files at any time, so ts cannot protect newer ones.
func logRemove(_ context.Context, c *call) error {
	cutoff := time.Now().UnixNano()
	if ts, ok := c.in["ts"]; ok && ts != "now" {
		var err error
		if cutoff, err = parseTimestamp(ts); err != nil {
			return err
		}
	}

	removable := func(file storage.LogFile) bool { return !file.Needed && file.Modified.UnixNano() <= cutoff }
	if !slices.ContainsFunc(c.store.LogFiles(), removable) {
		return nil
	}

	removed, err := c.store.RemoveLogs()
	if err != nil {
		return systemError(err)
	}

	c.handler.Log.Info("update log files removed", "files", removed, "peer", c.r.RemoteAddr)
	return nil
}

// parseTimestamp parses a time in Unix ns.
func parseTimestamp(ts string) (int64, error) {
	nanos, err := strconv.ParseInt(ts, 10, 64)

	// Clients send 2^64-1 for "all". ParseInt has then clamped nanos to its maximum, so accept any unsigned value.
	if errors.Is(err, strconv.ErrRange) {
		_, err = strconv.ParseUint(ts, 10, 64)
	}
	if err != nil || nanos < 0 {
		return 0, &rpcError{code: http.StatusBadRequest, message: "ts must be nanoseconds since 1970, or now"}
	}
	return nanos, nil
}

// printable returns text as at most 255 bytes of valid UTF-8, with ASCII control characters shown as '?'. Such a value
// can be sent without an encoding that clients would have to undo.
func printable(text string) string {
	hideControl := func(char rune) rune {
		const asciiDelete = 0x7f
		if char < ' ' || char == asciiDelete {
			return '?'
		}
		return char
	}

	text = strings.ToValidUTF8(text, "\uFFFD")
	text = strings.Map(hideControl, text)

	if len(text) > maxPlain {
		text = strings.ToValidUTF8(text[:maxPlain], "") // drops a character that the cut has split
	}
	return text
}
