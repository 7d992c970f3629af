package remote

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/replication"
)

var errUnresponsive = errors.New("has not responded")

type repeatableKey struct{}

// Repeatable returns a context for requests that the caller repeats after a failure. Open gives them up within seconds
// if their server stops responding to probes, but waits for one that is only slow.
func Repeatable(ctx context.Context) context.Context {
	return context.WithValue(ctx, repeatableKey{}, true)
}

// Open sends a request to a server's HTTP port, and returns the response. The caller must close its body. If ctx has no
// deadline or is Repeatable, Open probes the server in the background, and cancels the request if a probe times out.
func Open(
	ctx context.Context, client replication.Client, method, uri, contentType string, request []byte,
) (*http.Response, error) {
	repeatable := ctx.Value(repeatableKey{}) != nil
	if _, ok := ctx.Deadline(); ok && !repeatable {
		return openAtLeader(ctx, client, method, uri, contentType, request)
	}

	ctx, cancel := context.WithCancelCause(ctx)
	watched := &stream{ctx: ctx, cancel: cancel}
	if repeatable {
		go watched.cancelIfUnresponsive(client, headStart, getTimeout)
	} else {
		go watched.cancelIfUnresponsive(client, getTimeout, ChangeTimeout)
	}

	response, err := openAtLeader(ctx, client, method, uri, contentType, request)
	if err != nil {
		cancel(nil)
		if cause := watched.unresponsiveError(); cause != nil {
			return nil, cause
		}
		return nil, err
	}

	watched.body = response.Body
	response.Body = watched
	return response, nil
}

// stream wraps a response body, so that a read fails if the server freezes.
type stream struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	body   io.ReadCloser
}

// cancelIfUnresponsive cancels the request if the server is frozen, which TCP keepalives cannot detect. Only a probe
// that times out counts: other failures, such as those of DNS, say nothing about an open connection.
func (s *stream) cancelIfUnresponsive(client replication.Client, probeInterval, probeTimeout time.Duration) {
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-time.After(probeInterval):
		}

		if probe(s.ctx, client, probeTimeout) == context.DeadlineExceeded {
			cause := fmt.Errorf("%s %w for %v", client.Address, errUnresponsive, probeTimeout)
			s.cancel(cli.WithCode(cli.ExitUnavailable, cause))
			return
		}
	}
}

// unresponsiveError returns the error with which cancelIfUnresponsive has canceled the request, if it has.
func (s *stream) unresponsiveError() error {
	if err := context.Cause(s.ctx); errors.Is(err, errUnresponsive) {
		return err
	}
	return nil
}

// Read reads from the response body. If it fails because the server has frozen, the error says so.
func (s *stream) Read(buf []byte) (int, error) {
	n, err := s.body.Read(buf)
	if err == nil || err == io.EOF {
		return n, err
	}

	if cause := s.unresponsiveError(); cause != nil {
		return n, cause
	}
	return n, err
}

// Close closes the response body, and stops probing the server.
func (s *stream) Close() error {
	defer s.cancel(nil)
	return s.body.Close()
}
