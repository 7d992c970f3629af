package remote

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"qserver/admin/routes"
	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
	"qserver/replication"
)

// ErrNoNode matches the error of a request that no node of a list has served. Such a request has changed nothing.
var ErrNoNode = errors.New("no node could serve the request")

// recentResponse is how long after a node's response a read goes to it without a probe.
const recentResponse = time.Second

// tryNodes calls send for one node after another, until one serves the request, refuses it as the others would too, or
// may have made a change. It starts with the node that responded last. read means that the request changes nothing.
//
// A frozen node accepts a request and never responds, which would leave the outcome of a change unknown. A change
// therefore goes only to a node that has just responded to a probe.
func (r *Server) tryNodes(ctx context.Context, read bool, send func(replication.Client) error) error {
	nodes, err := r.Nodes()
	if err != nil {
		return err
	}
	r.PrintWarnings(ctx)

	if len(nodes) == 1 {
		return send(nodes[0])
	}

	search := newNodeSearch(nodes, r.list.current)
	node, found := r.list.current, true
	if !read || time.Since(r.list.lastResponse) > recentResponse {
		node, found = search.next(ctx)
	}

	for found {
		err := send(nodes[node])
		if !mayTryAnotherNode(err, read) || ctx.Err() != nil {
			r.settleOn(ctx, node, search.errs, err)
			return err
		}

		search.exclude(node, err)
		node, found = search.next(ctx)
	}

	r.list.lastResponse = time.Time{}
	return newNoNodeError(nodes, search.errs)
}

// settleOn makes node the first choice for the next request, and tells the user if it replaces another. errs holds the
// errors of the skipped nodes, and result is the outcome of node's request.
func (r *Server) settleOn(ctx context.Context, node int, errs []error, result error) {
	if notes, ok := ctx.Value(notesKey{}).(io.Writer); ok && node != r.list.current {
		reason := describeFailure(r.list.clients[r.list.current], errs[r.list.current])
		fmt.Fprintf(notes, "qserver: using %s instead of %s\n", r.list.clients[node].Address, reason)
	}

	r.list.current = node
	r.Admin = r.list.endpoints[node].address
	r.list.lastResponse = time.Now()
	if cli.ExitCode(result) == cli.ExitUnavailable {
		r.list.lastResponse = time.Time{}
	}
}

type notesKey struct{}

// WithNotes returns a context whose requests write a line to notes when they move to another node of a list.
func WithNotes(ctx context.Context, notes io.Writer) context.Context {
	return context.WithValue(ctx, notesKey{}, notes)
}

// isRead reports whether a request changes nothing, so that it may be repeated after any failure.
func isRead(method, uri string) bool {
	if method == http.MethodGet {
		return true
	}

	parsed, err := url.ParseRequestURI(uri)
	return err == nil && routes.Find(method, parsed).Handler == routes.Backup
}

// mayTryAnotherNode reports whether a request has failed in a way that another node may not, and is safe to repeat.
func mayTryAnotherNode(err error, read bool) bool {
	refused, isRefusal := errors.AsType[*RefusedError](err)
	switch {
	case isRefusal && read && refused.Status >= http.StatusInternalServerError:
		return true
	case isRefusal:
		return refusedAtEntry(refused)
	case read:
		return cli.ExitCode(err) == cli.ExitUnavailable
	}

	netErr, ok := errors.AsType[*net.OpError](err)
	return ok && netErr.Op == "dial"
}

// refusedAtEntry reports whether a node has refused a request because of its own state, before it acted on it.
func refusedAtEntry(refused *RefusedError) bool {
	return RefusedAs(refused,
		apitypes.CodeRecovering, apitypes.CodeWrongServer, apitypes.CodeLeaderChanging, apitypes.CodeNoLeader,
		apitypes.CodeUnauthenticated, // its users may be outdated
	)
}

// noNodeError lists each node's error. It wraps the most telling one, which determines the exit code.
type noNodeError struct {
	lines []string
	main  error
}

// newNoNodeError returns the error for a request that nodes have failed with errs. A refusal tells more than a network
// error does. A node has no error if the request was canceled before its turn.
func newNoNodeError(nodes []replication.Client, errs []error) error {
	result := &noNodeError{main: cli.WithCode(cli.ExitUnavailable, ErrNoNode)}
	for i, err := range errs {
		if err != nil {
			result.lines = append(result.lines, describeFailure(nodes[i], err))
		}
	}

	isRefusal := func(err error) bool { return cli.ExitCode(err) == cli.ExitNotDone }
	if i := slices.IndexFunc(errs, isRefusal); i >= 0 {
		result.main = errs[i]
	}
	return result
}

func (e *noNodeError) Unwrap() []error { return []error{e.main, ErrNoNode} }

func (e *noNodeError) Error() string {
	return ErrNoNode.Error() + ":\n  " + strings.Join(e.lines, "\n  ")
}

// describeFailure returns a node's address and its error, without the advice that suits a single server.
func describeFailure(node replication.Client, err error) string {
	if network, ok := errors.AsType[*networkError](err); ok {
		err = network.cause
	}
	if errors.Is(err, context.DeadlineExceeded) {
		err = errNoResponse
	}
	return node.Address + ": " + strings.TrimPrefix(err.Error(), node.Address+": ")
}
