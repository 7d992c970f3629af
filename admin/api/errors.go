package api

import (
	"errors"
	"net/http"
	"slices"

	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/storage"
	"qserver/storage/settings"
)

// These types classify the errors of a request. statusOf maps them to HTTP status codes.
type (
	badRequest struct{ error } // the request is invalid
	notFound   struct{ error } // the resource does not exist
	conflict   struct{ error } // the current state does not allow the request
)

// permissionDenied says that the sender lacks a permission.
type permissionDenied struct {
	error
	permission string
}

func (e badRequest) Unwrap() error { return e.error }

// interrupted is the error of a request that has made some of its changes, and cannot tell the client which.
type interrupted struct{ error }

func (e interrupted) Unwrap() error { return e.error }

// afterChange marks an error that has followed a change, so that it does not pass for a refusal. err may be nil.
func afterChange(err error) error {
	if err == nil {
		return nil
	}
	return interrupted{err}
}

var errNoAction = notFound{errors.New("no such action, or the server has restarted since it began")}

// alreadyResponded is the error of an endpoint that has already written its response. Handler.ServeHTTP only audits it.
type alreadyResponded struct{ error }

// writeError writes err as a JSON response with the matching status code. method is that of the request.
func writeError(w http.ResponseWriter, method string, err error) {
	response := errorToJSON(method, err)
	if errors.Is(err, storage.ErrBatchMemory) {
		response.Error += "; see qserver batches, or raise the server's -memory"
	} else if errors.Is(err, storage.ErrNoMemory) {
		response.Error += ": remove unused queues, settings, batches or recurring jobs, or raise the server's -memory"
	}

	httpjson.Write(w, statusOf(err), response)
}

// errorToJSON describes the error of a request with the given method. It goes by the error's type, never by its text.
func errorToJSON(method string, err error) apitypes.Error {
	response := apitypes.NewError(statusOf(err), validUTF8(err.Error()))

	if denied, ok := errors.AsType[permissionDenied](err); ok {
		response.Permission = denied.permission
	}
	if changed, ok := errors.AsType[*storage.ChangedError](err); ok {
		response.Count = &changed.Now
	}

	switch {
	case response.Count != nil, errors.Is(err, storage.ErrSelectionExpired):
		response.Code = apitypes.CodeSelectionOutdated
	case errors.Is(err, storage.ErrBatchExists):
		response.Code = apitypes.CodeBatchExists
	case errors.Is(err, storage.ErrNoBatch):
		response.Code = apitypes.CodeNoBatch
	case errors.Is(err, storage.ErrBatchAborted):
		response.Code = apitypes.CodeBatchAborted
	}

	switch {
	case errors.Is(err, storage.ErrUnknownOutcome), hasErrorType[interrupted](err): // whatever else it wraps
		response.Applied = apitypes.AppliedUnknown
	case hasErrorType[partlyDenied](err):
		response.Applied = apitypes.AppliedPartly
	case method == http.MethodGet, isAnyError(err, refusals...):
		response.Applied = apitypes.AppliedNo
	}
	return response
}

// refusals are the errors with status 503 that precede any change. After any other, the outcome counts as unknown.
var refusals = []error{
	storage.ErrDiskFull, storage.ErrDiskHangs, storage.ErrFewSlaves, storage.ErrNoMemory, storage.ErrFailed,
	storage.ErrDeposed, storage.ErrClosed, storage.ErrFilesRemoved, storage.ErrQueueStopped, storage.ErrTooLarge,
	storage.ErrCorrupt, storage.ErrRefused, errNoHistory,
}

// statusOf returns the HTTP status code for err, or 503 for an unknown error.
func statusOf(err error) int {
	switch {
	case hasErrorType[permissionDenied](err):
		return http.StatusForbidden
	case hasErrorType[badRequest](err),
		isAnyError(err, storage.ErrBadRecurringJob, settings.ErrName, storage.ErrBadReason,
			storage.ErrBadPage, storage.ErrBadAction, storage.ErrBadOption):
		return http.StatusBadRequest
	case hasErrorType[notFound](err), errors.Is(err, storage.ErrNotFound):
		return http.StatusNotFound
	case hasErrorType[conflict](err), hasErrorType[*storage.ChangedError](err),
		isAnyError(err, storage.ErrOldFormat, storage.ErrNotStored, storage.ErrNoBatch, storage.ErrBatchAborted):
		return http.StatusConflict
	case errors.Is(err, storage.ErrReadOnly):
		return http.StatusMisdirectedRequest
	}
	return http.StatusServiceUnavailable
}

// hasErrorType reports whether err is or wraps an error of type E.
func hasErrorType[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}

// isAnyError reports whether err is or wraps one of the targets.
func isAnyError(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}
