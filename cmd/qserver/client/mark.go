package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
)

func markCommand() cli.Command {
	return cli.Command{
		Name:  "mark",
		Usage: "TEXT [flags]",
		Short: "record a deploy",
		Help: `Adds a marker to the history at the current time, typically from a deploy script. If workers
disappear shortly afterwards, qserver top mentions the marker.

  qserver mark 'shop 4.2'
`,
		Run: mark,
	}
}

// mark implements qserver mark, which records an event such as a deploy in the server's history.
func mark(ctx context.Context, args, environ []string, stdout, _ io.Writer) error {
	flags, server, asJSON := queueFlags("mark", "print JSON, as in /api/v1/marks", environ)
	operands, err := parseQueueArgs(flags, server, args, "TEXT")
	if err != nil {
		return err
	}

	text := operands[0]
	raw, err := requestJSON(ctx, server, http.MethodPost, "/api/v1/marks", apitypes.MarkRequest{Text: text})
	if err != nil {
		return err
	}

	if *asJSON {
		return json.NewEncoder(stdout).Encode(raw)
	}
	_, err = fmt.Fprintf(stdout, "marked: %s\n", cli.Printable(text))
	return err
}
