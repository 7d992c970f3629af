package apitypes

import "net/http"

// Error is the body of an error response. Its text is for people. Programs decide by Code and Applied.
type Error struct {
	Error      string   `json:"error"`
	Count      *int64   `json:"count,omitempty"`
	IDs        []uint64 `json:"ids,omitempty"`
	Code       string   `json:"code"`
	Applied    string   `json:"applied"`
	Permission string   `json:"permission,omitempty"` // the one that the sender lacks
}

// The values of Error.Code, which says why a request has failed. They never change, but a later release may add some.
const (
	CodeInvalid           = "invalid"
	CodeUnsupported       = "unsupported" // the server lacks the endpoint or method
	CodeUnauthenticated   = "unauthenticated"
	CodeForbidden         = "forbidden"
	CodeNotFound          = "not_found"
	CodeConflict          = "conflict"
	CodeSelectionOutdated = "selection_outdated" // an action's preview or expected count no longer holds
	CodeBatchExists       = "batch_exists"       // an unfinished batch has the name
	CodeNoBatch           = "no_batch"           // the batch to join has finished, or was never opened
	CodeBatchAborted      = "batch_aborted"      // the batch to close was aborted
	CodeWrongServer       = "wrong_server"       // another server may accept the request
	CodeRecovering        = "recovering"
	CodeLeaderChanging    = "leader_changing" // the supposed leader does not lead yet, or no longer does
	CodeNoLeader          = "no_leader"       // the node has waited for a leader in vain
	CodeNotPromoted       = "not_promoted"    // the server remains a slave, even if it restarts
	CodeUnavailable       = "unavailable"
	CodeFailed            = "failed"
)

// The values of Error.Applied, which reports whether a failed request changed anything. Treat any other value as
// AppliedUnknown.
const (
	AppliedNo      = "no"
	AppliedPartly  = "partly" // Error.IDs are stored, and nothing else is; or a batch is canceled in some queues
	AppliedUnknown = "unknown"
)

// NewError returns the error for a response of which only the HTTP status is known. A server error may have been
// applied.
func NewError(status int, text string) Error {
	applied := AppliedUnknown
	if status >= http.StatusBadRequest && status < http.StatusInternalServerError {
		applied = AppliedNo
	}
	return Error{Error: text, Code: generalCode(status), Applied: applied}
}

// Refusal returns the error for a request that has certainly changed nothing.
func Refusal(code, text string) Error { return Error{Error: text, Code: code, Applied: AppliedNo} }

// generalCode returns the code that says no more than an HTTP status does.
func generalCode(status int) string {
	switch status {
	case http.StatusBadRequest, http.StatusUpgradeRequired:
		return CodeInvalid
	case http.StatusMethodNotAllowed:
		return CodeUnsupported
	case http.StatusUnauthorized:
		return CodeUnauthenticated
	case http.StatusForbidden:
		return CodeForbidden
	case http.StatusNotFound:
		return CodeNotFound
	case http.StatusConflict, http.StatusGone:
		return CodeConflict
	case http.StatusMisdirectedRequest:
		return CodeWrongServer
	case http.StatusServiceUnavailable:
		return CodeUnavailable
	}
	return CodeFailed
}
