package api

import (
	"bufio"
	"bytes"
	"cmp"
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
	"qserver/internal/journal"
	"qserver/storage/settings"
)

// Change is an entry of the audit log: who changed what, from where.
type Change struct {
	AtMS   int64  `json:"at_ms"`
	Who    string `json:"who"` // "" for an anonymous sender
	From   string `json:"from"`
	Via    string `json:"via,omitempty"` // the client program, such as its User-Agent
	Do     string `json:"do"`
	Queue  string `json:"queue,omitempty"`
	Text   string `json:"text,omitempty"`
	Result string `json:"result"` // "ok", or the error
}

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
	a := &Audit{log: log, path: path}
	a.loadFile(path + ".1")
	a.loadFile(path)
	slices.SortStableFunc(a.recent, olderFirst)
	return a
}

// loadFile adds the entries of an audit file to those in memory. It runs before a is shared, so it needs no lock.
func (a *Audit) loadFile(path string) {
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		a.log.Warn("cannot read the audit log", "error", err)
	}

	lines := bufio.NewScanner(bytes.NewReader(text))
	for lines.Scan() {
		e := new(auditEntry)
		if json.Unmarshal(lines.Bytes(), e) != nil {
			continue // a crash may have truncated the line
		}
		if e.ID == "" { // written by an older release
			e.ID = journal.Key(e.AtMS, lines.Bytes())
		}
		a.keepLocked(e)
	}
}

// keepLocked numbers e and adds it to the entries in memory, dropping old ones if necessary. The caller must hold a.mu.
func (a *Audit) keepLocked(e *auditEntry) {
	if len(a.recent) >= 2*changesKept {
		a.recent = slices.Clone(a.recent[changesKept:])
	}
	a.count++
	e.number = a.count
	a.recent = append(a.recent, e)
}

// Add records a change in the audit log and in the server's log. It sets the time and truncates long fields.
func (a *Audit) Add(c Change) { a.add(c, false) }

// add implements Add. A local entry is not replicated, so that refused requests cannot fill the update log or evict
// other entries from the journal.
func (a *Audit) add(c Change, local bool) {
	c.AtMS = time.Now().UnixMilli()
	for _, s := range []*string{&c.Who, &c.From, &c.Via, &c.Do, &c.Queue, &c.Text, &c.Result} {
		*s = validUTF8((*s)[:min(len(*s), longestText)])
	}
	if a.log != nil {
		a.log.Info("change", "who", c.Who, "from", c.From, "via", c.Via, "do", c.Do, "queue", c.Queue, "what", c.Text, "result", c.Result)
	}
	e := &auditEntry{Change: c, ID: journal.Key(c.AtMS, []byte(rand.Text())), Local: local}
	a.mu.Lock()
	a.keepLocked(e)
	a.unwritten = append(a.unwritten, e)
	a.mu.Unlock()
	if a.journal != nil && !local {
		a.journal.Add(e.journalEntry())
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
		return
	}
	for _, e := range entries {
		if err := a.write(append(marshal(e), '\n')); err != nil {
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

	n, err := a.file.Write(line)
	a.size += int64(n)
	return err
}

// openFile opens or creates the file for appending. The caller must hold a.writing.
func (a *Audit) openFile() error {
	f, err := os.OpenFile(a.path, os.O_APPEND|os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	info, err := f.Stat()
	if err != nil {
		return errors.Join(err, f.Close())
	}
	a.file, a.size = f, info.Size()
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
	a.file, a.size = nil, 0
}

// Close closes the file. The next change opens it again.
func (a *Audit) Close() {
	a.writing.Lock()
	defer a.writing.Unlock()
	a.closeFile()
}

// eachBefore calls use for each entry older than entry number n, newest first, until use returns false. If n is 0, it
// starts with the newest entry. The callback runs without a.mu, and must not modify the entry.
func (a *Audit) eachBefore(n int64, use func(number int64, c *Change) bool) {
	all, _ := a.entries()
	if n != 0 {
		all = all[:max(0, slices.IndexFunc(all, func(e *auditEntry) bool { return e.number == n }))]
	}
	for _, e := range slices.Backward(all) {
		if !use(e.number, &e.Change) {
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
	if last, ok := a.refused[who]; ok && now.Sub(last) < time.Minute {
		return false
	}
	a.refused[who] = now
	return true
}

// audit completes r.auditEntry, the change that the request made or attempted, and adds it to the audit log. do names
// the action unless the handler has done so, and err is the request's result.
func (r *request) audit(do string, err error) {
	// Denied requests, and those of users who manage no queue, are recorded at most once a minute per user, so that
	// they cannot push other entries out of the log.
	_, denied := errors.AsType[permissionDenied](err)
	rateLimited := denied || !r.user.Rights.MaySome(access.Manage)
	if rateLimited && !r.handler.Audit.shouldRecordRefusal(r.user.Name) {
		return
	}

	r.completeChange(do, err)

	// Anyone can cause an anonymous denial, so those are not replicated to other servers.
	localOnly := denied && r.auditEntry.Who == ""
	r.handler.Audit.add(r.auditEntry, localOnly)
}

// completeChange sets the sender and result of r.auditEntry, and its action and queue unless the handler has done so.
func (r *request) completeChange(do string, err error) {
	c := &r.auditEntry
	c.Who = r.user.Name
	c.From = r.RemoteAddr
	c.Via = r.UserAgent()
	if c.Do == "" {
		c.Do = do
	}
	if c.Queue == "" {
		c.Queue = r.scope.String()
	}
	c.Result = "ok"
	if err != nil {
		c.Result = err.Error()
	}
}

// mayRead reports whether the sender may see an entry. That requires the manage permission for the entry's queue or
// pattern, or for all queues if it names none.
func (r *request) mayRead(c *Change) bool {
	rights := r.user.Rights
	if c.Queue == "" {
		return rights.MayAll(access.Manage, "")
	}
	if prefix, ok := strings.CutSuffix(c.Queue, "*"); ok {
		return rights.MayAll(access.Manage, prefix)
	}
	return rights.May(access.Manage, c.Queue)
}

// Matches reports whether the entry contains filter, or has a pattern that covers the queue of that name.
func (c *Change) Matches(filter string) bool {
	pattern := settings.ParseScope(c.Queue)
	entry, quoted := marshal(c), marshal(filter) // JSON escapes characters such as \ and &
	coversQueue := pattern.Prefix && strings.HasPrefix(filter, pattern.Name)
	return coversQueue || bytes.Contains(entry, []byte(filter)) || bytes.Contains(entry, quoted[1:len(quoted)-1])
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
	var rows []*Change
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
func (r *request) auditPage(query url.Values, after int64, limit int) (rows []*Change, nextURL string) {
	filter := query.Get("filter")
	lastNumber := int64(0)
	r.handler.Audit.eachBefore(after, func(number int64, c *Change) bool {
		if !r.mayRead(c) || (filter != "" && !c.Matches(filter)) {
			return true
		}
		if len(rows) == limit {
			nextURL = r.nextPageURL(query, strconv.FormatInt(lastNumber, 10))
			return false
		}
		rows = append(rows, c)
		lastNumber = number
		return true
	})
	return rows, nextURL
}

// Recorded wraps h so that each request is audited with its result. do is the one-word name of the action, and who is
// the user.
func (a *Audit) Recorded(do, who string, h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		seen := &statusWriter{ResponseWriter: w, status: http.StatusOK}
		h.ServeHTTP(seen, r)
		result := "ok"
		if seen.status >= 300 {
			result = cmp.Or(http.StatusText(seen.status), "status code "+strconv.Itoa(seen.status)) // Kyoto Tycoon's 450 has no text
		}
		denied := seen.status == http.StatusUnauthorized || seen.status == http.StatusForbidden
		a.add(Change{Who: who, From: r.RemoteAddr, Via: r.UserAgent(), Do: do, Text: r.URL.RawQuery, Result: result}, denied)
	})
}

// Denied records that who lacks the permission for the action do, at most once a minute per user.
func (a *Audit) Denied(do, who string, r *http.Request, why string) {
	if a.shouldRecordRefusal(who) {
		a.add(Change{Who: who, From: r.RemoteAddr, Via: r.UserAgent(), Do: do, Text: r.URL.RawQuery, Result: why}, who == "")
	}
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
