package api

import (
	"errors"
	"fmt"
	"math"
	"net/url"
	"strconv"
	"strings"
	"time"

	"qserver/access"
	"qserver/storage"
)

// This file has the part that batches play in requests about messages: the fields of an enqueue, and the filter.

// checkBatchFields returns an error if m has a field that would be ignored.
func (m *newMessage) checkBatchFields() error {
	switch {
	case m.Idle != "" && m.Callback == nil:
		return badRequest{errors.New("idle needs callback")}
	case m.Retry && m.Join == nil:
		return badRequest{errors.New("retry needs join")}
	case m.Callback != nil && (m.Join != nil || m.Replaces != nil || m.Imported != nil):
		return badRequest{errors.New("callback cannot be combined with join, replaces or imported")}
	}
	return nil
}

// openBatch opens the batch that msg names, without committing. callback has msg's body and options.
func (r *request) openBatch(session *storage.Session, msg *newMessage, callback storage.PutRequest) error {
	name, err := r.ownBatchName(*msg.Callback)
	if err != nil {
		return err
	}
	idle, err := parseDurationField("idle", msg.Idle, time.Second, 30*24*time.Hour)
	if err != nil {
		return err
	}

	defer r.auditActivation("a batch")()
	return session.OpenBatch(name, callback, idle)
}

// batchToJoin parses the field join. A member holds its batch back, so the sender must be allowed to enqueue the
// callback too.
func (r *request) batchToJoin(reference string) (storage.BatchName, error) {
	name, err := storage.ParseBatchName(reference, r.scope.Name)
	if err != nil {
		return name, badRequest{fmt.Errorf("join: %w", err)}
	}
	return name, r.checkPermission(access.Put, name.Queue)
}

// unfinishedBatch returns the reference of the batch with this ID, or "" if it has finished or id is 0.
func (r *request) unfinishedBatch(id uint64) string {
	if id == 0 {
		return ""
	}

	name, _ := r.store.BatchNameOf(id)
	return batchReference(name)
}

// resolveBatch returns the ID that the filter batch selects, or 0 if given is nil. The filter is an ID, or the
// reference of an unfinished batch.
func (r *request) resolveBatch(given *string) (uint64, error) {
	if given == nil {
		return 0, nil
	}

	if id, err := strconv.ParseUint(*given, 10, 64); err == nil && id != 0 {
		return id, nil
	}
	if !strings.Contains(*given, ":") {
		return 0, badRequest{fmt.Errorf("batch is %q; it must be QUEUE:NAME or the ID of a batch", *given)}
	}
	name, err := storage.ParseBatchName(*given, "")
	if err != nil {
		return 0, badRequest{fmt.Errorf("batch: %w", err)}
	}

	id, ok := r.store.BatchID(name)
	switch {
	case ok:
		return id, nil
	case !r.mayReadBatch(name):
		return math.MaxUint64, nil // selects nothing, like a batch whose members are all elsewhere
	}
	return 0, fmt.Errorf("%w; select the members of a finished batch by its ID", batchNotFound(name))
}

// mayReadBatch reports whether the sender may learn that this batch exists.
func (r *request) mayReadBatch(name storage.BatchName) bool {
	return r.user.Permissions.May(access.Count, name.Queue) || r.user.Permissions.May(access.Put, name.Queue)
}

// pinBatch resolves the parameter batch, and replaces it in query with the ID, unless that would reveal the batch. The
// following pages then list the same batch, even if it finishes or its name is reused.
func (r *request) pinBatch(query url.Values) (uint64, error) {
	id, err := r.resolveBatch(optionalParameter(query, "batch"))

	name, parseErr := storage.ParseBatchName(query.Get("batch"), "") // fails for an ID
	if hidden := parseErr == nil && !r.mayReadBatch(name); id != 0 && !hidden {
		query.Set("batch", strconv.FormatUint(id, 10))
	}
	return id, err
}
