package client

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

// countTimeout is how long a server may take to count the matching messages. It may have to read the whole queue.
const countTimeout = 10 * time.Minute

// requestCount asks the server to count the messages that query selects, and shows its progress on stderr. It modifies
// query.
func requestCount(
	ctx context.Context, server *remote.Server, queue string, query url.Values, stderr io.Writer,
) (apitypes.Count, error) {
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()

	progress := cli.NewProgress(stderr)
	query.Set("progress", "true")
	uri := withQuery(queuePath(queue, "count"), query)
	response, err := server.Open(ctx, http.MethodGet, uri, "", nil)
	if err != nil {
		return apitypes.Count{}, err
	}
	defer response.Body.Close()

	count, err := readCount(response.Body, progress.Report)
	if err != nil {
		return count, fmt.Errorf("%s: %w", server.Admin, err)
	}
	return count, nil
}

// readCount passes the progress lines of a count's response to report, and returns the result that follows them.
func readCount(response io.Reader, report func(step string, done, total int64)) (apitypes.Count, error) {
	lines := json.NewDecoder(response)
	for {
		var line apitypes.CountLine
		if err := lines.Decode(&line); err != nil {
			err = fmt.Errorf("the count ended without a result: %w; check qserver status", err)
			return apitypes.Count{}, cli.WithCode(cli.ExitUnavailable, err)
		}

		if line.Error != "" {
			refused := &remote.RefusedError{
				Text:    cli.PrintableLines(line.Error),
				Code:    cmp.Or(line.Code, apitypes.CodeUnavailable),
				Applied: apitypes.AppliedNo,
			}
			return apitypes.Count{}, cli.WithCode(cli.ExitNotDone, refused)
		}
		if line.Progress == nil { // the last line, which has the result
			return line.Count, nil
		}

		step := fmt.Sprintf("counting, %d found", line.Progress.Count)
		report(step, line.Progress.Searched, line.Progress.Total)
	}
}

// maxIDListBytes is the room for IDs in a URL. A server reads 16 KiB of a request's line and headers.
const maxIDListBytes = 15 << 10

// splitByIDs divides the parameter id of query among as few copies of query as fit into a URL each.
func splitByIDs(query url.Values) (parts []url.Values) {
	list := query.Get("id")
	if len(url.QueryEscape(list)) <= maxIDListBytes {
		return []url.Values{query}
	}

	ids := strings.Split(list, ",")
	longest := slices.MaxFunc(ids, func(a, b string) int { return len(a) - len(b) })
	for chunk := range slices.Chunk(ids, maxIDListBytes/len(longest+"%2C")) {
		part := maps.Clone(query)
		part.Set("id", strings.Join(chunk, ","))
		parts = append(parts, part)
	}
	return parts
}

// addCount adds the count of further IDs to total. It keeps the first samples.
func addCount(total *apitypes.Count, part apitypes.Count) {
	if total.Count == 0 {
		*total = part
		return
	}

	total.Count += part.Count
	for state := range total.States {
		total.States[state] += part.States[state]
	}

	total.ClassesPartial = total.ClassesPartial || part.ClassesPartial
	for _, class := range part.Classes {
		i := slices.IndexFunc(total.Classes, func(known apitypes.ClassCount) bool { return known.Class == class.Class })
		if i < 0 {
			total.Classes = append(total.Classes, class)
		} else {
			total.Classes[i].Count += class.Count
		}
	}
	slices.SortStableFunc(total.Classes, func(a, b apitypes.ClassCount) int { return cmp.Compare(b.Count, a.Count) })
}
