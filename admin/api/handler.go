package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"qserver/access"
	"qserver/admin/history"
	"qserver/admin/routes"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/internal/turns"
	"qserver/jobs/joblog"
	"qserver/storage"
)

// Options configures a Handler. Only Store is required.
type Options struct {
	Store       Store
	History     *history.Recorder                     // nil: nothing is recorded
	Audit       *Audit                                // nil: changes are kept in memory only
	Problems    func() []apitypes.Problem             // server-wide problems, such as a full disk
	Connections func() []Connection                   // of the memcached port; nil: none
	Renew       func(access.User) (access.User, bool) // looks up current permissions; false: the login is revoked
	BodyMemory  BodyMemory                            // nil limits the JSON of a message to 2 MiB
	MaxItemSize int64                                 // the store's limit, to report to clients; 0: unknown

	JobLog func(context.Context, joblog.Query) (apitypes.JobHistory, error) // searches the job log; nil: it is off
}

// Handler serves the endpoints under routes.APIPrefix. Create it with New.
//
// It is safe for concurrent use. Endpoints need no lock, because the store, the history and the audit log do their own
// locking. Store.EachQueue runs its callback without the store's lock, so the callback may call the store.
type Handler struct {
	Options
	listSlots          semaphore    // limits list responses, each of which may hold megabytes
	largeResponseSlots semaphore    // limits responses with large message bodies
	largeRequestSlots  semaphore    // limits large request bodies that are being read
	importCheckSlots   semaphore    // limits checks for imports, which may wait long for a checkpoint
	scanThrottle       *turns.Turns // serializes scans of many queues or audit entries
	readThrottle       *turns.Turns // serializes reads of messages, which may wait for the disk
	searchThrottle     *turns.Turns // serializes text searches, so that no other listing waits for them
	countThrottle      *turns.Turns // serializes counts that read a whole queue, which may take minutes
	events             events
	summaries          summaries
	scans              scanCache
}

// New returns a Handler.
func New(opts Options) *Handler {
	if opts.Audit == nil {
		opts.Audit = new(Audit)
	}

	return &Handler{
		Options:            opts,
		listSlots:          make(semaphore, 32),
		largeResponseSlots: make(semaphore, 2),
		largeRequestSlots:  make(semaphore, 4),
		importCheckSlots:   make(semaphore, 2),
		scanThrottle:       turns.New(),
		readThrottle:       turns.New(),
		searchThrottle:     turns.New(),
		countThrottle:      turns.New(),
		events:             events{streams: make(chan struct{}, maxStreams), done: make(chan struct{})},
	}
}

// Close ends all streams of events.
func (h *Handler) Close() { h.events.close() }

// ServeHTTP serves an API request on behalf of the user in its context (see access.UserOf). The caller must
// authenticate that user first. ServeHTTP checks the permissions and audits changes.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	match := routes.Find(r.Method, r.URL)
	serve := handlerOf(match.Route)
	if serve == nil {
		writeNoRoute(w, match)
		return
	}

	req := h.newRequest(w, r, match)
	defer req.releaseSlots()

	if err := req.authorize(match); err != nil {
		if match.Audit != "" {
			req.audit(match.Audit, err)
		}
		writeError(w, r.Method, err)
		return
	}

	err := req.explainRevocation(serve(req))
	if match.Has(routes.Mutates) {
		err = h.explainStaleRefusal(err)
	}
	if req.needsAudit(match, err) {
		req.audit(match.Audit, err)
	}
	if err != nil && !hasErrorType[alreadyResponded](err) {
		writeError(w, r.Method, err)
	}
}

// explainStaleRefusal returns the error of a change. On a slave, which may not have received the object yet, it replaces
// "not found" or a conflict with the refusal that names the master.
func (h *Handler) explainStaleRefusal(err error) error {
	if err == nil || hasErrorType[alreadyResponded](err) {
		return err
	}
	if status := statusOf(err); status != http.StatusNotFound && status != http.StatusConflict {
		return err
	}

	if readOnly := h.Store.Writable(); errors.Is(readOnly, storage.ErrReadOnly) {
		return readOnly
	}
	return err
}

// newRequest returns the state for serving r by the route that it matches.
func (h *Handler) newRequest(w http.ResponseWriter, r *http.Request, match routes.Match) *request {
	return &request{
		Request:    r,
		w:          w,
		handler:    h,
		store:      h.Store,
		user:       access.UserOf(r.Context()),
		scope:      match.Scope,
		id:         match.ID,
		permission: match.Permission,
	}
}

// needsAudit reports whether a request whose endpoint has returned err belongs in the audit log.
func (r *request) needsAudit(match routes.Match, err error) bool {
	// A ChangedError only tells the client the current count. Nothing was modified.
	if hasErrorType[*storage.ChangedError](err) {
		return false
	}

	return match.Audit != "" || r.auditEntry.Do != ""
}

// writeNoRoute writes the error for an unknown endpoint or an unsupported method.
func writeNoRoute(w http.ResponseWriter, match routes.Match) {
	status, reason := match.Refusal(w.Header())
	httpjson.Refuse(w, status, apitypes.CodeUnsupported, reason)
}

// authorize returns an error if the sender lacks the endpoint's permission for the queue or pattern in the path. If the
// path names neither, having the permission for any queue is sufficient.
func (r *request) authorize(match routes.Match) error {
	switch {
	case match.Permits(r.user.Permissions):
		return nil
	case r.scope.Prefix: // the path names a pattern
		return r.forbidden(match.Permission, "all queues "+validUTF8(r.scope.String()))
	case match.Scoped: // the path names one queue
		return r.forbidden(match.Permission, "queue "+validUTF8(r.scope.Name))
	}
	return r.forbidden(match.Permission, "any queue")
}

// explainRevocation returns the request's revocation if that has caused err, and otherwise err.
func (r *request) explainRevocation(err error) error {
	if err == nil || hasErrorType[interrupted](err) || errors.Is(err, storage.ErrUnknownOutcome) {
		return err // a refusal would promise that nothing has changed
	}

	revoked := routes.Revocation(r.Context())
	if revoked == nil || !isAnyError(err, revoked, context.Canceled, errDisconnected) {
		return err
	}

	r.w.Header().Set("Connection", "close") // or net/http would wait for the rest of the body before it responds
	return permissionDenied{error: revoked}
}

// forbidden returns the error for a missing permission. queues says what it was needed for, such as "queue mail".
func (r *request) forbidden(need access.Permission, queues string) error {
	err := fmt.Errorf("user %s has no right to %s %s, only: %s", r.user.Name, need, queues, r.user.Permissions)
	return permissionDenied{err, need.String()}
}

// checkPermission returns an error if the sender lacks a permission for queue. Use it for queues that the path does not
// name.
func (r *request) checkPermission(need access.Permission, queue string) error {
	if r.user.Permissions.May(need, queue) {
		return nil
	}
	return r.forbidden(need, "queue "+validUTF8(queue))
}

// mayListQueue reports whether the sender has the endpoint's permission for queue. Lists omit all other queues.
func (r *request) mayListQueue(queue string) bool { return r.user.Permissions.May(r.permission, queue) }

// checkSeesAll returns an error unless the sender has the endpoint's permission for all queues.
func (r *request) checkSeesAll() error {
	if r.user.Permissions.MayAll(r.permission, "") {
		return nil
	}
	return r.forbidden(r.permission, "all queues")
}

// serveOpenAPI serves the OpenAPI spec.
func serveOpenAPI(r *request) error {
	r.w.Header().Set("Content-Type", "application/yaml")
	r.w.Write(Description)
	return nil
}

// showUser responds with the name and permissions of the user who sent the request.
func showUser(r *request) error {
	type userJSON struct {
		User        string `json:"user"`
		Permissions string `json:"rights"`
	}

	user := userJSON{User: r.user.Name, Permissions: r.user.Permissions.String()}
	httpjson.Write(r.w, http.StatusOK, user)
	return nil
}
