package remote

import (
	"net/http"
	"strings"

	"qserver/internal/apitypes"
	"qserver/replication"
)

// Releases before 1.8 send errors without a code, and a newer follower passes them on as they are. This file infers the
// missing fields from the texts of those releases. No other code may decide by the text of a response.
//
// Those releases match the same texts, so a server must keep sending them.

// inferCode returns the code for an error response that has none.
func inferCode(status int, body apitypes.Error) string {
	begins := func(prefix string) bool { return strings.HasPrefix(body.Error, prefix) }

	switch status {
	case http.StatusBadRequest:
		switch {
		case begins("invalid action: the selection has expired"):
			return apitypes.CodeSelectionOutdated
		case begins("unknown state"), begins("query parameter") && strings.Contains(body.Error, "would be ignored"):
			return apitypes.CodeUnsupported // a later release has added it
		case strings.Contains(body.Error, `unknown field "callback"`), strings.Contains(body.Error, `unknown field "join"`):
			return apitypes.CodeUnsupported
		}
	case http.StatusNotFound:
		if begins("no such endpoint") || begins("no such address") {
			return apitypes.CodeUnsupported
		}
	case http.StatusConflict: // "not promoted:" proves nothing here, because a master declines in the same words
		switch {
		case body.Count != nil:
			return apitypes.CodeSelectionOutdated
		case body.Error == "this server is starting":
			return apitypes.CodeLeaderChanging
		}
	case http.StatusInternalServerError, http.StatusServiceUnavailable:
		switch {
		case begins("recovery"):
			return apitypes.CodeRecovering
		case begins("not promoted:"):
			return apitypes.CodeNotPromoted
		case body.Error == "no leader":
			return apitypes.CodeLeaderChanging
		case body.Error == "no leader: qserver cluster shows why":
			return apitypes.CodeNoLeader
		}
	}
	return apitypes.NewError(status, body.Error).Code
}

// inferApplied returns the outcome of a request for uri whose error response has no code.
func inferApplied(uri string, status int, body apitypes.Error) string {
	// 502 means that a forwarded request got no response. The exception is qserver follow, for which it means that a
	// request to the other server failed.
	responseLost := status == http.StatusBadGateway && !strings.HasPrefix(uri, replication.FollowPath)

	// With any other status, these words can only be a quotation of the request.
	serverAtFault := status >= http.StatusInternalServerError || status == http.StatusMisdirectedRequest
	saysUnknown := serverAtFault && strings.Contains(body.Error, "outcome unknown")

	// Up to 1.6, a slave keeps a master's role file if only the fsync of its directory has failed. The errors of the
	// earlier steps name that file. 1.7 restores it, and begins its response with "not promoted".
	saveFailed := strings.HasPrefix(uri, replication.PromotePath) && strings.HasPrefix(body.Error, "save the role")
	namesRoleFile := strings.Contains(body.Error, "/.role-") || strings.Contains(body.Error, "/role:")

	switch {
	case responseLost, saysUnknown, saveFailed && !namesRoleFile:
		return apitypes.AppliedUnknown
	case len(body.IDs) > 0:
		return apitypes.AppliedPartly
	}
	return apitypes.AppliedNo
}

// FoundNoWaitingJob reports whether err is from a cancellation that has searched only the waiting jobs, as a server
// before 1.8 does whatever the request says.
func FoundNoWaitingJob(err error) bool {
	return RefusedAs(err, apitypes.CodeNotFound) && strings.Contains(err.Error(), "there is no waiting message with")
}
