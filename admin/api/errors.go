package api

import (
	"errors"
	"net/http"
	"slices"

	"qserver/internal/apitypes"
	"qserver/storage"
	"qserver/storage/settings"
)

// Errors of a request. writeError has the status of each.
type (
	badRequest struct{ error } // it can't be understood
	notFound   struct{ error } // its address names nothing
	conflict   struct{ error } // the state of things does not allow it
	refused    struct{ error } // its sender lacks a right
)

func (e badRequest) Unwrap() error { return e.error }

var (
	errNoAction = notFound{errors.New("no such action, or the server has restarted since it began")}

	errAnswered = errors.New("the answer has been written")
)

// writeError answers with an error.
func writeError(w http.ResponseWriter, err error) {
	answer := apitypes.Error{Error: text(err.Error())}
	if changed, ok := errors.AsType[*storage.ChangedError](err); ok {
		answer.Count = &changed.Now
	}
	if errors.Is(err, storage.ErrNoMemory) {
		answer.Error += ": remove unused queues, settings or recurring jobs, or raise the server's -memory"
	}
	WriteJSON(w, statusOf(err), answer)
}

// statusOf is the HTTP status for an error.
func statusOf(err error) int {
	is := func(kinds ...error) bool {
		return slices.ContainsFunc(kinds, func(kind error) bool { return errors.Is(err, kind) })
	}
	_, bad := errors.AsType[badRequest](err)
	_, none := errors.AsType[notFound](err)
	_, state := errors.AsType[conflict](err)
	_, right := errors.AsType[refused](err)
	_, changed := errors.AsType[*storage.ChangedError](err)
	switch {
	case right:
		return http.StatusForbidden
	case bad || is(storage.ErrBadSchedule, settings.ErrName, storage.ErrBadReason, storage.ErrBadPage, storage.ErrBadAction, storage.ErrBadOption):
		return http.StatusBadRequest
	case none || is(storage.ErrNotFound):
		return http.StatusNotFound
	case state || changed || is(storage.ErrOldFormat, storage.ErrNotStored):
		return http.StatusConflict
	case is(storage.ErrReadOnly):
		return http.StatusMisdirectedRequest
	}
	return http.StatusServiceUnavailable
}
