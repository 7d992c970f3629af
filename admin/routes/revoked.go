package routes

import (
	"context"
	"errors"

	"qserver/access"
)

// Permits reports whether permissions include the route's permission: for the queue or pattern in the path if there is
// one, for any queue in the rest of the API, whose lists omit the others, and for all queues elsewhere.
func (m Match) Permits(permissions *access.Permissions) bool {
	switch {
	case m.Handler != API:
		return permissions.MayAll(m.Permission, "" /* the prefix of every queue */)
	case m.Scope.Prefix:
		return permissions.MayAll(m.Permission, m.Scope.Name)
	case m.Scoped:
		return permissions.May(m.Permission, m.Scope.Name)
	}
	return permissions.MaySome(m.Permission)
}

// Revoked is the cause with which a request's context is canceled when its sender loses the login or the permission.
// The response has the status 403, because HTTP clients react to 401 by sending the whole request again.
type Revoked string

func (r Revoked) Error() string { return string(r) }

// Revocation returns the Revoked that has ended the request of ctx, or nil.
func Revocation(ctx context.Context) error {
	if revoked, ok := errors.AsType[Revoked](context.Cause(ctx)); ok {
		return revoked
	}
	return nil
}
