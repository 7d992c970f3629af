package access

import "context"

type userKey struct{}

// WithUser returns a context that carries the user who made a request.
func WithUser(ctx context.Context, user User) context.Context {
	return context.WithValue(ctx, userKey{}, user)
}

// UserOf returns the user that WithUser stored in ctx. If there is none, authentication was not required, and it
// returns the zero User, which has no name and all permissions.
func UserOf(ctx context.Context) User {
	user, _ := ctx.Value(userKey{}).(User)
	return user
}
