package client

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

const serverHelp = `  -admin ADDRESS   HTTP address or URL of the server (QSERVER_ADMIN, or 127.0.0.1:1978),
                   or a list of nodes such as q1,q2,q3
  -server NAME     use a saved server and its credentials; see qserver help servers
  -admin-ca FILE   use TLS and verify the server with the CA certificate in FILE
  -repl-secret-file FILE
                   authenticate to a remote server with its replication secret
`

// oneServerHelp replaces serverHelp for the commands that concern one particular node.
var oneServerHelp = strings.Replace(serverHelp, "or a list of nodes such as q1,q2,q3", "or the first of a list", 1)

// commonFlags returns a flag set with the flags that most commands have: those that select the server, and -json.
func commonFlags(command string, environ []string) (flags *flag.FlagSet, server *remote.Server, asJSON *bool) {
	flags = cli.NewFlags(command)
	server = remote.NewServer(flags, environ)
	asJSON = flags.Bool("json", false, "")
	return flags, server, asJSON
}

// isFlagSet reports whether the command line has the named flag.
func isFlagSet(flags *flag.FlagSet, name string) (found bool) {
	flags.Visit(func(given *flag.Flag) {
		if given.Name == name {
			found = true
		}
	})
	return found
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

// lacksOption reports whether err is from an older server that has the endpoint, but not one of the request's options.
func lacksOption(err error) bool {
	return refusedWith(err, http.StatusBadRequest) && remote.RefusedAs(err, apitypes.CodeUnsupported)
}

// tooOldError returns an error that says that the server is too old for a task, such as "count job classes".
func tooOldError(task string) error {
	err := fmt.Errorf("this server, or its cluster's leader, is too old to %s; upgrade it", task)
	return cli.WithCode(cli.ExitNotDone, err)
}
