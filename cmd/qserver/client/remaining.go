package client

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
)

// statesLeftOut returns the states whose messages b leaves in the queue, although a user may expect it to take them too.
func (b *bulkRequest) statesLeftOut() []string {
	selectsFailures := b.Filter.Error != nil || b.State == "dead" || b.State == apitypes.Retrying
	switch {
	case b.IDs != nil || selectsFailures || b.onlySetsGroupLimit():
		return nil
	case b.To != "":
		isMoved := func(state string) bool { return state == b.State }
		return slices.DeleteFunc([]string{"ready", "delayed", "reserved", "dead"}, isMoved)
	case b.Do == "purge", b.Do == "delete" && (b.State == apitypes.Live || b.State == apitypes.Waiting):
		return []string{"dead"}
	}
	return nil
}

// hintRemaining says how many messages stay in the queue only because of their state. It is silent if it cannot count
// them, because the action does not depend on that.
func (c *bulkCommand) hintRemaining(ctx context.Context, request *bulkRequest) {
	states := request.statesLeftOut()
	if len(states) == 0 || c.commentary() == io.Discard {
		return
	}

	counts, err := c.countByState(ctx, request, states)
	states = slices.DeleteFunc(states, func(state string) bool { return counts[state] == 0 })
	if err != nil || len(states) == 0 {
		return
	}

	var parts []string
	for _, state := range states {
		parts = append(parts, fmt.Sprint(counts[state], " ", state))
	}

	advice := "select them with -state"
	switch {
	case request.To == "":
		advice = "qserver redrive -delete deletes dead letters"
	case len(states) == 1 && states[0] == "reserved":
		advice = "running jobs cannot be moved"
	}

	text := fmt.Sprintf("remaining in %s: %s; %s", cli.Quoted(c.queue), strings.Join(parts, ", "), advice)
	fmt.Fprintln(c.stderr, fold(text, terminalWidth(c.stderr)))
}

// countByState counts the messages that match the filters of request in each of states.
func (c *bulkCommand) countByState(
	ctx context.Context, request *bulkRequest, states []string,
) (map[string]int64, error) {
	selection := bulkRequest{Filter: request.Filter}
	if unfiltered := len(selection.query()) == 0; unfiltered {
		var q apitypes.Queue
		err := c.server.Send(ctx, http.MethodGet, queuePath(c.queue, ""), nil, &q)
		return map[string]int64{"ready": q.Ready, "delayed": q.Delayed, "reserved": q.Reserved, "dead": q.Dead}, err
	}

	counts := make(map[string]int64)
	for _, selection.State = range states {
		count, err := requestCount(ctx, c.server, c.queue, selection.query(), c.stderr)
		if err != nil {
			return nil, err
		}
		counts[selection.State] = count.Count
	}
	return counts, nil
}
