package qserver

import (
	"context"
	"errors"
	"sync"
	"time"
)

// refusalMemory is how long a server that has refused the login gets no other. A wrong login takes a second, and many
// of them make the server throttle this machine's logins.
const refusalMemory = 10 * time.Second

// hostRefusal ends a new connection to a server that refuses the login, is too old or is not qserver. It does not match
// ErrRefused, because that server may only have missed a change of password or an upgrade, so the call goes on with the
// others.
type hostRefusal struct {
	err error // matches ErrRefused
}

func (r hostRefusal) Error() string { return r.err.Error() }

// asHostRefusal wraps an error of a new connection in a hostRefusal if it matches kind.
func asHostRefusal(err, kind error) error {
	if errors.Is(err, kind) {
		return hostRefusal{err}
	}
	return err
}

// refusals remembers which servers have refused the login.
type refusals struct {
	mu       sync.Mutex // guards the map
	byServer map[endpoint]rememberedRefusal
}

type rememberedRefusal struct {
	err   error
	until time.Time
}

// guard sends a login or greeting, unless the server has refused one within refusalMemory. It then returns that error.
func (r *refusals) guard(ctx context.Context, cn *conn, req request) error {
	if err := r.recall(cn.endpoint); err != nil {
		return err
	}

	_, err := cn.roundTrip(ctx, req)
	r.record(cn.endpoint, err)
	return err
}

// recall returns a server's recent refusal, or nil if the caller should ask the server.
func (r *refusals) recall(server endpoint) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	refusal, ok := r.byServer[server]
	if !ok || time.Now().Before(refusal.until) {
		return refusal.err
	}

	// Renew the refusal, so that concurrent calls do not all ask again.
	r.byServer[server] = rememberedRefusal{err: refusal.err, until: time.Now().Add(refusalMemory)}
	return nil
}

// record notes the result of a login.
func (r *refusals) record(server endpoint, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if !errors.Is(err, ErrAuth) {
		delete(r.byServer, server)
		return
	}

	if r.byServer == nil {
		r.byServer = make(map[endpoint]rememberedRefusal)
	}
	r.byServer[server] = rememberedRefusal{err: err, until: time.Now().Add(refusalMemory)}
}

// forget makes the next call ask every server again.
func (r *refusals) forget() {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.byServer)
}
