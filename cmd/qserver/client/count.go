package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

// countTimeout is how long a server may take to count the matching messages. It may have to read the whole queue.
const countTimeout = 10 * time.Minute

// requestCount counts the messages that query selects. It adds a request for progress to query, and prints that.
func requestCount(ctx context.Context, server *remote.Server, queue string, query url.Values, stderr io.Writer) (apitypes.Count, error) {
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()

	progress := cli.NewProgress(stderr)
	query.Set("progress", "true")
	response, err := server.Open(ctx, http.MethodGet, withQuery(queuePath(queue, "count"), query), "", nil)
	if err != nil {
		return apitypes.Count{}, err
	}
	defer response.Body.Close()

	count, err := readCount(response.Body, progress.Report)
	if err != nil {
		return count, fmt.Errorf("%s: %w", server.Admin, err)
	}
	return count, checkApplied(query, apitypes.MessageList{Class: count.Class, Search: count.Search, IgnoreCase: count.IgnoreCase})
}

// readCount passes the progress lines of a count's response to report, and returns the result that follows them.
func readCount(response io.Reader, report func(step string, done, total int64)) (apitypes.Count, error) {
	lines := json.NewDecoder(response)
	for {
		var line apitypes.CountLine
		err := lines.Decode(&line)
		switch {
		case err != nil:
			return apitypes.Count{}, cli.WithCode(cli.ExitUnavailable, fmt.Errorf("the count ended without a result: %w; check qserver status", err))
		case line.Error != "":
			return apitypes.Count{}, cli.WithCode(cli.ExitNotDone, &remote.RefusedError{Text: cli.PrintableLines(line.Error)})
		case line.Progress == nil:
			return line.Count, nil
		}
		report(fmt.Sprintf("counting, %d found", line.Progress.Count), line.Progress.Searched, line.Progress.Total)
	}
}
