package client

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/url"
	"strconv"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
)

// commonFlags returns a flag set with the flags that most commands have: those that select the server, and -json, which
// printsJSON describes.
func commonFlags(command, printsJSON string, environ []string) (flags *cli.Flags, server *remote.Server, asJSON *bool) {
	flags = cli.NewFlags(command)
	asJSON = flags.Group(cli.CommonFlags).Bool("json", printsJSON)
	return flags, remote.NewServer(flags, environ), asJSON
}

// queueFlags is commonFlags for a command that works on queues. Parse its arguments with parseQueueArgs.
func queueFlags(command, printsJSON string, environ []string) (flags *cli.Flags, server *remote.Server, asJSON *bool) {
	flags = cli.NewFlags(command)
	asJSON = flags.Group(cli.CommonFlags).Bool("json", printsJSON)
	return flags, remote.NewQueueServer(flags, environ), asJSON
}

// parseQueueArgs is cli.Parse for a command that works on queues. It lets server follow QSERVER_URL, and returns the
// operands QUEUE and TO as they are named on the server.
func parseQueueArgs(flags *cli.Flags, server *remote.Server, args []string, names ...string) ([]string, error) {
	operands, err := cli.Parse(flags, args, names...)
	if err != nil {
		return nil, err
	}
	if err := server.FollowURL(parseApplication); err != nil {
		return nil, err
	}

	for i, operand := range operands {
		if name := strings.Trim(names[i], "[]"); name == "QUEUE" || name == "TO" {
			if operands[i], err = server.StoredQueue(operand); err != nil {
				return nil, err
			}
		}
	}
	return operands, nil
}

// requestJSON sends a request and returns the response undecoded, so that -json can print all of its fields.
func requestJSON(ctx context.Context, server *remote.Server, method, uri string, body any) (json.RawMessage, error) {
	var response json.RawMessage
	if err := server.Send(ctx, method, uri, body, &response); err != nil {
		return nil, err
	}
	return response, nil
}

// errEnough stops the paging in readRows once it has reached its limit.
var errEnough = errors.New("enough")

// readRows passes the first limit rows of a list to use, page by page, and returns their number. The rows are in the
// named field of each response. A limit of 0 passes no rows.
func readRows(
	ctx context.Context, server *remote.Server, uri, field string, limit int, use func([]json.RawMessage) error,
) (count int, err error) {
	err = server.Pages(ctx, uri, field, func(rows []json.RawMessage) error {
		wanted := min(len(rows), limit-count)
		count += wanted
		if err := use(rows[:wanted]); err != nil {
			return err
		}

		if count >= limit {
			return errEnough
		}
		return nil
	})

	if errors.Is(err, errEnough) {
		return count, nil
	}
	return count, err
}

// fetchList requests all pages of a list and decodes the rows, which are in the named field of each response.
func fetchList[T any](ctx context.Context, server *remote.Server, path, field string) ([]T, error) {
	uri := withQuery(path, fullPageQuery())
	rows, err := server.List(ctx, uri, field)
	if err != nil {
		return nil, err
	}
	return remote.Decode[T](rows)
}

// printListJSON requests all pages of a list and prints them as one object, with the rows in the named field.
func printListJSON(ctx context.Context, server *remote.Server, path, field string, stdout io.Writer) error {
	uri := withQuery(path, fullPageQuery())
	rows, err := server.List(ctx, uri, field)
	if err != nil {
		return err
	}
	return json.NewEncoder(stdout).Encode(map[string]any{field: rows})
}

const (
	maxPageSize = 1000 // the most rows that one request asks for
	allRows     = 0    // as a limit on the number of rows
)

// fullPageQuery returns the URL parameters that request a list in pages of the largest size.
func fullPageQuery() url.Values {
	return url.Values{"limit": {strconv.Itoa(maxPageSize)}}
}

// firstRows returns at most limit rows from the start, or all of them if limit is allRows.
func firstRows[T any](rows []T, limit int) []T {
	if limit == allRows {
		return rows
	}
	return rows[:min(limit, len(rows))]
}

// refusedWith reports whether err is a response with this HTTP status.
func refusedWith(err error, status int) bool {
	refused, ok := errors.AsType[*remote.RefusedError](err)
	return ok && refused.Status == status
}
