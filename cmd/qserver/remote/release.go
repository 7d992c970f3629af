package remote

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
	"qserver/replication"
)

// releaseProbe is an endpoint that 1.9 added, for POST only. A GET therefore changes nothing, and gets the status 405 from
// a supported server, whatever the user may do. The version in /api/v1/status would not do, because reading it takes a
// permission on all queues.
const releaseProbe = "/api/v1/queues/release/batches/probe/cancel"

// ifSupported returns send for a request, guarded against a server before 1.9, which may ignore a filter. The check
// costs one request per node and command. A request that needsSupportedServer exempts goes first, and pays for the check
// only if the server does not understand it. If r follows QSERVER_URL, the node must also belong to that URL.
func (r *Server) ifSupported(
	ctx context.Context, method, uri string, send func(replication.Client) error,
) func(replication.Client) error {
	return func(node replication.Client) error {
		if r.app != nil {
			if err := r.app.verify(ctx, node); err != nil {
				return err
			}
		}

		if needsSupportedServer(method, uri) {
			if err := r.checkRelease(ctx, node, method, uri); err != nil {
				return err
			}
			return send(node)
		}

		err := send(node)
		if RefusedAs(err, apitypes.CodeUnsupported, "" /* before 1.8, errors have no code */) {
			if checkErr := r.checkRelease(ctx, node, method, uri); errors.Is(checkErr, errOldServer) {
				return checkErr
			}
		}
		return err
	}
}

// needsSupportedServer reports whether a request filters or changes something. An enqueue is exempt, because scripts
// run put for each job, and every release refuses a message with a field that it does not know.
func needsSupportedServer(method, uri string) bool {
	path, rawQuery, _ := strings.Cut(uri, "?")
	query, _ := url.ParseQuery(rawQuery)
	query.Del("limit")
	query.Del("sort")

	enqueues := method == http.MethodPost && strings.HasSuffix(path, "/messages")
	return len(query) > 0 || (method != http.MethodGet && !enqueues)
}

var errOldServer = errors.New("runs a release before 1.9, which this command does not support; " +
	"upgrade it to 1.9 first (docs/upgrading.md), or use its own qserver binary")

// checkRelease fails if node is older than 1.9, or does not respond within the time limit of the given request. Only
// qserver's own words prove an old server, because a proxy may refuse the probe for reasons of its own.
func (r *Server) checkRelease(ctx context.Context, node replication.Client, method, uri string) error {
	if _, passed := r.list.checked.Load(node.Address); passed {
		return nil
	}

	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = withDefaultTimeout(ctx, node, method, uri)
		defer cancel()
	}

	err := Ask(ctx, node, http.MethodGet, releaseProbe, nil, new(any))
	if _, unreachable := errors.AsType[*networkError](err); unreachable {
		return err
	}
	if _, aborted := errors.AsType[searchError](err); aborted || errors.Is(err, errUnresponsive) {
		return err
	}

	refused, isRefusal := errors.AsType[*RefusedError](err)
	if isRefusal && unknownProbe.MatchString(refused.Text) {
		return cli.WithCode(cli.ExitNotDone, fmt.Errorf("%s %w", node.Address, errOldServer))
	}

	mayAnswerLater := isRefusal && refused.Status >= http.StatusInternalServerError // as during recovery
	if !mayAnswerLater {
		r.list.checked.Store(node.Address, true)
	}
	return nil
}

// unknownProbe matches how the releases before 1.9 refuse releaseProbe. Some take the path for a queue's name, and first
// check the user's permission for it.
var unknownProbe = regexp.MustCompile(`: no such (endpoint|address)| queue "?release/batches/probe/cancel`)
