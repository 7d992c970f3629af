package client

import (
	"fmt"
	"net/url"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/wording"
	"qserver/internal/apitypes"
	"qserver/jobs/storewait"
	"qserver/storage/settings"
)

// This file formats parts of the server's responses and builds API paths. See admin/api/openapi.yaml for the API.

// troubleLabel returns problemLabel, followed by the number of the queue's workers that wait for a store, if any.
func troubleLabel(q *apitypes.Queue) (string, cli.Style) {
	label, style := problemLabel(q)
	if q.StoreWait == nil {
		return label, style
	}

	waiting := fmt.Sprintf("%d waiting for %s", q.StoreWait.Workers, storewait.Describe(q.StoreWait.Stores...))
	switch {
	case label == "":
		return waiting, cli.Yellow
	case q.Problem == apitypes.ProblemNoWorker && q.Paused == nil: // the queue does have workers
		return waiting, style
	}
	return label + ", " + waiting, style
}

// problemLabel returns a short label and a style for a queue's pause or problem, or "" if it has none.
func problemLabel(q *apitypes.Queue) (string, cli.Style) {
	if q.Paused != nil {
		return wording.Pause(q.Paused), cli.Yellow
	}

	switch q.Problem {
	case apitypes.ProblemUnreadable:
		return q.Problem, cli.Red
	case apitypes.ProblemNoWorker:
		return "no worker", cli.Red
	case apitypes.ProblemStuck:
		if q.GroupsFull {
			return "groups blocked", cli.Red
		}
		return "none done", cli.Red
	case apitypes.ProblemFailing:
		return "failing", cli.Red
	case apitypes.ProblemClassFailing:
		return "job class failing", cli.Yellow
	case apitypes.ProblemUnsafeAcks:
		return "unsafe acks", cli.Yellow
	case apitypes.ProblemHeld:
		return "groups held", cli.Yellow
	case apitypes.ProblemRefused:
		return "enqueues refused", cli.Yellow
	case apitypes.ProblemGrowing, apitypes.ProblemCorrupt, apitypes.ProblemExpired, apitypes.ProblemOverdue:
		return q.Problem, cli.Yellow
	case apitypes.ProblemExpiredEarly:
		return "expired before due", cli.Yellow
	case apitypes.ProblemDead:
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

// leaseText formats the remaining time of a lease. It returns "none" for 0.
func leaseText(ms int64) string {
	if ms == 0 {
		return "none"
	}
	return wording.Duration(ms).String()
}

// queuePath returns the URL of a queue's endpoint, such as "messages", or of the queue itself if endpoint is "".
func queuePath(name, endpoint string) string { return scopePath(settings.Scope{Name: name}, endpoint) }

// scopePath returns the URL of an endpoint of a queue or pattern, as in "/api/v1/queues/mail/settings". endpoint may be
// "". The result may already have a query, so add parameters with withQuery.
func scopePath(scope settings.Scope, endpoint string) string {
	// Proxies decode and normalize paths, which would turn the queue "mail/" into "mail". Put such a name in the query.
	unsafeInPath := scope.Name == "." || scope.Name == ".." || strings.Contains(scope.Name, "/")
	if unsafeInPath && !scope.Prefix {
		path := strings.TrimSuffix("/api/v1/queue/"+endpoint, "/")
		return withQuery(path, url.Values{"name": {scope.Name}})
	}

	kind := "queues"
	if scope.Prefix {
		kind = "patterns"
	}
	path := "/api/v1/" + kind + "/" + url.PathEscape(scope.String()) + "/" + endpoint
	return strings.TrimSuffix(path, "/")
}

// withQuery appends parameters to uri, which may already have some.
func withQuery(uri string, query url.Values) string {
	if strings.Contains(uri, "?") {
		return uri + "&" + query.Encode()
	}
	return uri + "?" + query.Encode()
}

// queueName formats a percent-encoded queue name for display.
func queueName(escaped string) string {
	name, err := url.PathUnescape(escaped)
	if err != nil {
		return escaped
	}
	return cli.Quoted(name)
}

// rateText formats a rate per second, as in "<0.1", "2.5" or "120". It returns "" for 0.
func rateText(perSecond float64) string {
	switch {
	case perSecond <= 0:
		return ""
	case perSecond < 0.05: // would be rounded to 0
		return "<0.1"
	case perSecond < 10:
		return strings.TrimSuffix(fmt.Sprintf("%.1f", perSecond), ".0")
	}
	return fmt.Sprintf("%.0f", perSecond)
}

// countText formats a count. It returns "" for 0, so that other counts stand out in a table.
func countText(count int64) string {
	if count == 0 {
		return ""
	}
	return fmt.Sprint(count)
}
