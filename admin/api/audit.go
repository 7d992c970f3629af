package api

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"qserver/access"
	"qserver/admin/journal"
	"qserver/internal/apitypes"
)

const (
	changesKept   = 10_000  // minimum number of recent entries kept in memory
	auditFileSize = 4 << 20 // the file is rotated at this size; one old file is kept
	longestText   = 500     // bytes per field of an entry
)

// Audit is the log of changes made by operators and scripts. The zero value keeps the latest entries in memory. Use
// OpenAudit to keep them across restarts. Its methods are safe for concurrent use.
//
// Unless a method's comment names a lock that the caller must hold, call it with neither Audit.mu nor Audit.writing:
// it takes what it needs. The journal does its own locking.
type Audit struct {
	log     *slog.Logger
	journal *journal.Journal // nil: entries are not replicated

	writing sync.Mutex // guards path, file and size; held during file I/O, and taken before mu
	path    string     // "": no file
	file    *os.File
	size    int64

	mu      sync.Mutex           // guards what follows
	recent  []*auditEntry        // the latest entries, oldest first
	count   int64                // of all entries ever added to recent
	refused map[string]time.Time // when each user's last denied request was recorded

	unwritten []*auditEntry   // not yet in the file
	version   uint64          // of the journal at the last import
	seen      map[string]bool // its keys at that time
}

// NewAudit returns an Audit that also logs each change.
func NewAudit(log *slog.Logger) *Audit { return &Audit{log: log} }

// OpenAudit loads the audit file at path and its rotated predecessor, and appends new entries to path. File errors are
// only logged as warnings.
func OpenAudit(path string, log *slog.Logger) *Audit {
	audit := &Audit{log: log, path: path}
	audit.loadFile(path + ".1")
	audit.loadFile(path)
	slices.SortStableFunc(audit.recent, olderFirst)
	return audit
}

// loadFile adds the entries of an audit file to those in memory. It runs before a is shared, so it needs no lock.
func (a *Audit) loadFile(path string) {
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		a.log.Warn("cannot read the audit log", "error", err)
	}

	lines := bufio.NewScanner(bytes.NewReader(text))
	for lines.Scan() {
		entry := new(auditEntry)
		if err := json.Unmarshal(lines.Bytes(), entry); err != nil {
			continue // a crash may have truncated the line
		}

		if entry.ID == "" { // written by an older release
			entry.ID = journal.Key(entry.AtMS, lines.Bytes())
		}
		a.keepLocked(entry)
	}
}

// keepLocked numbers an entry and keeps it in memory, dropping old ones if necessary. The caller must hold a.mu.
func (a *Audit) keepLocked(entry *auditEntry) {
	if len(a.recent) >= 2*changesKept {
		a.recent = slices.Clone(a.recent[changesKept:])
	}

	a.count++
	entry.number = a.count
	a.recent = append(a.recent, entry)
}

// Add records a change in the audit log and in the server's log. It sets the time and truncates long fields.
func (a *Audit) Add(change apitypes.Change) { a.add(change, change.Text, false /* local */) }

// AddRoutine is Add for a user who maintains no queue. As over HTTP, it records at most one change a minute per user.
func (a *Audit) AddRoutine(change apitypes.Change) {
	if a.shouldRecordRefusal(change.Who) {
		a.Add(change)
	}
}

// add records a change in memory, in the audit file and in the server's log, and replicates it unless it is local.
// Local entries keep refused requests from filling the update log or evicting other entries from the journal.
// The server's log gets loggedText in place of change.Text.
func (a *Audit) add(change apitypes.Change, loggedText string, local bool) {
	change.AtMS = time.Now().UnixMilli()

	fields := []*string{
		&change.Who, &change.From, &change.Via, &change.Do, &change.Queue, &change.Text, &change.Result, &loggedText,
	}
	for _, field := range fields {
		text := *field
		truncated := text[:min(len(text), longestText)]
		*field = validUTF8(truncated)
	}

	if a.log != nil {
		attrs := []any{"who", change.Who, "from", change.From, "via", change.Via,
			"do", change.Do, "queue", change.Queue, "what", loggedText, "result", change.Result}
		if change.Action != "" {
			attrs = append(attrs, "action", change.Action)
		}
		a.log.Info("change", attrs...)
	}

	nonce := []byte(rand.Text()) // tells apart the entries of one millisecond
	entry := &auditEntry{Change: change, ID: journal.Key(change.AtMS, nonce), Local: local}

	a.mu.Lock()
	a.keepLocked(entry)
	a.unwritten = append(a.unwritten, entry)
	a.mu.Unlock()

	if a.journal != nil && !local {
		a.journal.Add(entry.journalEntry())
	}
	a.flush()
}

// flush appends the unwritten entries to the file.
func (a *Audit) flush() {
	a.writing.Lock()
	defer a.writing.Unlock()

	a.mu.Lock()
	entries := a.unwritten
	a.unwritten = nil
	a.mu.Unlock()

	if a.path == "" {
		return // the log is kept only in memory
	}

	for _, entry := range entries {
		line := append(marshal(entry), '\n')
		if err := a.write(line); err != nil {
			a.log.Warn("cannot write the audit log: the change is recorded only in the server's log", "error", err)
			a.closeFile()
			return
		}
	}
}

// write appends a line to the file, which it rotates and opens as needed. The caller must hold a.writing.
func (a *Audit) write(line []byte) error {
	if a.size+int64(len(line)) > auditFileSize {
		a.closeFile()
		if err := os.Rename(a.path, a.path+".1"); err != nil {
			return err
		}
	}

	if a.file == nil {
		if err := a.openFile(); err != nil {
			return err
		}
		if !a.atLineStart() { // a crash or a failed write has truncated the last line
			line = append([]byte{'\n'}, line...)
		}
	}

	written, err := a.file.Write(line)
	a.size += int64(written)
	return err
}

// openFile opens or creates the file for appending. The caller must hold a.writing.
func (a *Audit) openFile() error {
	file, err := os.OpenFile(a.path, os.O_APPEND|os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}

	info, err := file.Stat()
	if err != nil {
		return errors.Join(err, file.Close())
	}

	a.file = file
	a.size = info.Size()
	return nil
}

// atLineStart reports whether the open file is known to be empty or to end with a newline. The caller must hold
// a.writing.
func (a *Audit) atLineStart() bool {
	if a.size == 0 {
		return true
	}

	var last [1]byte
	_, err := a.file.ReadAt(last[:], a.size-1)
	return err == nil && last[0] == '\n'
}

// closeFile closes the file if it is open. The caller must hold a.writing.
func (a *Audit) closeFile() {
	if a.file != nil {
		a.file.Close()
	}
	a.file = nil
	a.size = 0
}

// Close closes the file. The next change opens it again.
func (a *Audit) Close() {
	a.writing.Lock()
	defer a.writing.Unlock()
	a.closeFile()
}

// eachBefore calls use for each entry older than the one whose number is cursor, newest first, until use returns false.
// If cursor is 0, it starts with the newest entry. The callback runs without a.mu, and must not modify the entry.
func (a *Audit) eachBefore(cursor int64, use func(number int64, change *apitypes.Change) bool) {
	entries, _ := a.entries()
	if cursor != 0 {
		i := slices.IndexFunc(entries, func(entry *auditEntry) bool { return entry.number == cursor })
		if i < 0 {
			return // no such entry is in memory
		}
		entries = entries[:i]
	}

	for _, entry := range slices.Backward(entries) {
		if !use(entry.number, &entry.Change) {
			return
		}
	}
}

// shouldRecordRefusal reports whether a denied request of this user should be recorded. It returns true at most once a
// minute per user.
func (a *Audit) shouldRecordRefusal(who string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.refused == nil {
		a.refused = make(map[string]time.Time)
	}

	now := time.Now()
	lastRecorded, ok := a.refused[who]
	if ok && now.Sub(lastRecorded) < time.Minute {
		return false
	}

	a.refused[who] = now
	return true
}

// audit completes r.auditEntry, the change that the request made or attempted, and adds it to the audit log. do names
// the action unless the handler has done so, and err is the request's result.
func (r *request) audit(do string, err error) {
	// Denied requests, and those of users who maintain no queue, are recorded at most once a minute per user, so that
	// they cannot push other entries out of the log.
	denied := hasErrorType[permissionDenied](err) && !hasErrorType[partlyDenied](err)
	rateLimited := denied || !r.user.Permissions.MaySome(access.Maintain)
	if rateLimited && !r.handler.Audit.shouldRecordRefusal(r.user.Name) {
		return
	}

	r.completeChange(do, err)

	// Anyone can cause an anonymous denial, so those are not replicated to other servers.
	localOnly := denied && r.auditEntry.Who == ""

	loggedText := r.auditEntry.Text
	if r.jobError != "" {
		loggedText = strings.ReplaceAll(loggedText, r.jobError, "…")
	}
	r.handler.Audit.add(r.auditEntry, loggedText, localOnly)
}

// completeChange sets the sender and result of r.auditEntry, and any other field that the handler has left empty.
func (r *request) completeChange(do string, err error) {
	change := &r.auditEntry
	change.Who = r.user.Name
	change.From = r.RemoteAddr
	change.Via = r.UserAgent()

	if change.Do == "" {
		change.Do = do
	}
	if change.Queue == "" {
		change.Queue = r.scope.String()
	}
	if change.Text == "" {
		change.Text = r.id // the recurring job or bulk action of a request that was refused early
	}

	change.Result = "ok"
	if err != nil {
		change.Result = err.Error()
	}
}

// mayRead reports whether the sender may see an entry. That requires the manage permission for the entry's queue or
// pattern, or for all queues if it names none.
func (r *request) mayRead(change *apitypes.Change) bool {
	permissions := r.user.Permissions
	if change.Queue == "" {
		return permissions.MayAll(access.Manage, "")
	}

	if prefix, ok := strings.CutSuffix(change.Queue, "*"); ok {
		return permissions.MayAll(access.Manage, prefix)
	}
	return permissions.May(access.Manage, change.Queue)
}

// listChanges responds with a page of the audit log, newest first: {"audit": […], "next": "…"}.
func listChanges(r *request) error {
	query, limit, err := r.beginList()
	if err != nil {
		return err
	}

	after, err := parseAuditCursor(query.Get("after"))
	if err != nil {
		return err
	}

	// A filter may have to read the whole log, so wait until no other scan is running.
	nextURL := ""
	var rows []*apitypes.Change
	err = r.handler.scanThrottle.Take(r.Context(), func() error {
		rows, nextURL = r.auditPage(query, after, limit)
		return nil
	})
	if err != nil {
		return err
	}

	writeList(r.w, "audit", rows, rowAsIs, nextURL)
	return nil
}

// parseAuditCursor returns the entry number in the parameter after, or 0 if that is empty.
func parseAuditCursor(after string) (int64, error) {
	if after == "" {
		return 0, nil
	}

	number, err := strconv.ParseInt(after, 10, 64)
	if err != nil || number < 1 {
		return 0, badRequest{errors.New("after is invalid: use the value from the URL of the next page")}
	}
	return number, nil
}

// auditPage returns up to limit entries that the sender may read and that match ?filter=, newest first. They are older
// than entry number `after`, unless that is 0. nextURL is empty on the last page.
func (r *request) auditPage(query url.Values, after int64, limit int) (rows []*apitypes.Change, nextURL string) {
	filter := query.Get("filter")
	lastNumber := int64(0)

	r.handler.Audit.eachBefore(after, func(number int64, change *apitypes.Change) bool {
		if !r.mayRead(change) {
			return true
		}
		if filter != "" && !change.Matches(filter) {
			return true
		}

		if len(rows) == limit { // this entry belongs on the next page
			nextURL = r.nextPageURL(query, strconv.FormatInt(lastNumber, 10))
			return false
		}

		rows = append(rows, change)
		lastNumber = number
		return true
	})
	return rows, nextURL
}

// Recorded wraps handler so that each request is audited with its result. do is the one-word name of the action, and
// who is the user.
func (a *Audit) Recorded(do, who string, handler http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		response := &statusWriter{ResponseWriter: w, status: http.StatusOK}
		handler.ServeHTTP(response, r)

		result := "ok"
		if response.status >= 300 {
			result = http.StatusText(response.status)
		}
		if result == "" { // Kyoto Tycoon's 450 has no text
			result = "status code " + strconv.Itoa(response.status)
		}

		denied := response.status == http.StatusUnauthorized || response.status == http.StatusForbidden
		change := apitypes.Change{Who: who, From: r.RemoteAddr, Via: r.UserAgent(), Do: do, Text: r.URL.RawQuery, Result: result}
		change.Action = memberAction(r)
		a.add(change, change.Text, denied) // a denial is not replicated
	})
}

// Denied records that who lacks the permission for the action do, at most once a minute per user.
func (a *Audit) Denied(do, who string, r *http.Request, why string) {
	if !a.shouldRecordRefusal(who) {
		return
	}

	change := apitypes.Change{Who: who, From: r.RemoteAddr, Via: r.UserAgent(), Do: do, Text: r.URL.RawQuery, Result: why}
	change.Action = memberAction(r)
	localOnly := who == "" // anyone can cause an anonymous denial, so it is not replicated
	a.add(change, change.Text, localOnly)
}

// memberAction returns Change.Action for a request. Adding and removing a member differ only in their method.
func memberAction(r *http.Request) string {
	switch r.Method + " " + r.URL.Path {
	case "POST /api/v1/cluster/members":
		return "add"
	case "DELETE /api/v1/cluster/members":
		return "remove"
	}
	return ""
}

// statusWriter records the status code of a response.
type statusWriter struct {
	http.ResponseWriter
	status int
}

func (w *statusWriter) WriteHeader(status int) {
	w.status = status
	w.ResponseWriter.WriteHeader(status)
}

// Unwrap lets an http.ResponseController find the connection.
func (w *statusWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
