package client

import (
	"fmt"
	"net/url"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/internal/wording"
	"qserver/internal/apitypes"
	"qserver/storage/settings"
)

// What commands show of a server's answers. admin/api/openapi.yaml describes them in full.

// troubleOf says what is wrong with a queue; "": nothing.
func troubleOf(q *apitypes.Queue) (string, cli.Style) {
	switch {
	case q.Paused != nil:
		return wording.Pause(q.Paused), cli.Yellow
	case q.Problem == apitypes.ProblemNoWorker:
		return "no worker", cli.Red
	case q.Problem == apitypes.ProblemStuck && q.GroupsFull:
		return "groups blocked", cli.Red
	case q.Problem == apitypes.ProblemStuck:
		return "none done", cli.Red
	case q.Problem == apitypes.ProblemFailing:
		return "failing", cli.Red
	case q.Problem == apitypes.ProblemClassFailing:
		return "job class failing", cli.Yellow
	case q.Problem == apitypes.ProblemUnsafeAcks:
		return "unsafe acks", cli.Yellow
	case q.Problem == apitypes.ProblemHeld:
		return "groups held", cli.Yellow
	case q.Problem == apitypes.ProblemRefused:
		return "enqueues refused", cli.Yellow
	case q.Problem == apitypes.ProblemGrowing, q.Problem == apitypes.ProblemCorrupt, q.Problem == apitypes.ProblemExpired, q.Problem == apitypes.ProblemOverdue:
		return q.Problem, cli.Yellow
	case q.Problem == apitypes.ProblemExpiredEarly:
		return "expired before due", cli.Yellow
	case q.Problem == apitypes.ProblemDead:
		return "dead messages", cli.Yellow
	}
	return "", ""
}

// workerName identifies a worker by its user, if any, and its address.
func workerName(user, address string) string {
	if user != "" {
		return cli.Quoted(user) + " at " + address
	}
	return address
}

// leaseText is the remaining time of a lease.
func leaseText(ms int64) string {
	if ms == 0 {
		return "none"
	}
	return wording.Duration(ms).String()
}

// queuePath is the address of something about a queue; "": of the queue.
func queuePath(name, what string) string { return scopePath(settings.Scope{Name: name}, what) }

// scopePath is the address of something about a queue, or about all whose names begin alike.
func scopePath(of settings.Scope, what string) string {
	kind := "queues"
	if of.Prefix {
		kind = "patterns"
	} else if of.Name == "." || of.Name == ".." || strings.Contains(of.Name, "/") {
		// Proxies decode and normalize paths, which would turn the queue "mail/" into "mail".
		return withQuery(strings.TrimSuffix("/api/v1/queue/"+what, "/"), url.Values{"name": {of.Name}})
	}
	return strings.TrimSuffix("/api/v1/"+kind+"/"+url.PathEscape(of.String())+"/"+what, "/")
}

// withQuery adds a query to an address.
func withQuery(uri string, query url.Values) string {
	if strings.Contains(uri, "?") {
		return uri + "&" + query.Encode()
	}
	return uri + "?" + query.Encode()
}

func queueName(escaped string) string {
	name, err := url.PathUnescape(escaped)
	if err != nil {
		return escaped
	}
	return cli.Quoted(name)
}

// rateText is a number a second for people; "": none.
func rateText(perSecond float64) string {
	switch {
	case perSecond <= 0:
		return ""
	case perSecond < 0.05:
		return "<0.1"
	case perSecond < 10:
		return strings.TrimSuffix(fmt.Sprintf("%.1f", perSecond), ".0")
	}
	return fmt.Sprintf("%.0f", perSecond)
}

// countText leaves out a 0, so that others stand out.
func countText(n int64) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprint(n)
}
