package client

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

// listPath returns the URL path of the named list for the queue in operands, or for all queues if there is none.
func listPath(name string, operands []string) string {
	if len(operands) == 1 {
		return queuePath(operands[0], name)
	}
	return "/api/v1/" + name
}

// errorQuery selects error groups. Each group summarizes the messages that share an error.
type errorQuery struct {
	endpoint string   // "errors", "retries" or "failures"
	queues   []string // one queue, or none for all
	class    *string  // a job class, or nil for all
	limit    int      // the number of groups, or allRows
}

// errorList is the result of an errorQuery.
type errorList struct {
	endpoint string
	rows     []json.RawMessage
	partial  bool // the server has not counted all messages
}

// fetchErrorGroups requests the dead letters, retries or handled failures that query selects, summarized as one row for
// each error. It warns on stderr if the list is incomplete.
func fetchErrorGroups(
	ctx context.Context, server *remote.Server, query errorQuery, stderr io.Writer,
) (errorList, error) {
	params := fullPageQuery()
	if query.class != nil {
		params.Set("class", *query.class)
	}

	uri := withQuery(listPath(query.endpoint, query.queues), params)
	rows, partial, err := server.ListPartial(ctx, uri, query.endpoint)
	if err != nil {
		return errorList{}, err
	}

	if partial || slices.ContainsFunc(rows, isPartialRow) { // only retries have these fields
		fmt.Fprintln(stderr,
			"not all retries were counted, so errors may be missing; -messages lists every retry of a queue")
	}

	rows = limitRows(rows, query.limit, stderr)
	return errorList{endpoint: query.endpoint, rows: rows, partial: partial}, nil
}

// writeJSON prints the rows under the name of their endpoint, as in {"retries": […], "partial": true}.
func (l errorList) writeJSON(w io.Writer) error {
	output := map[string]any{l.endpoint: l.rows}
	if l.partial {
		output["partial"] = true
	}
	return json.NewEncoder(w).Encode(output)
}

// isPartialRow reports whether the server has marked a group of retries as not completely counted.
func isPartialRow(row json.RawMessage) bool {
	var group apitypes.RetryGroup
	if err := json.Unmarshal(row, &group); err != nil {
		return false
	}
	return group.Partial
}

// errorLabel formats an error as listings show it: "[CLASS] message", or only the message if class is "".
func errorLabel(class, message string) string {
	if class != "" {
		message = "[" + class + "] " + message
	}
	return cli.Selector(message)
}

// addErrorRows adds a row that consists of cells and an error message. A job class precedes the error only if all of
// the row's messages have it, as with -class. Otherwise, each job class follows on a line of its own.
func addErrorRows(table *cli.Table, message string, breakdown apitypes.Breakdown, class *string, cells ...string) {
	allOfOneClass := len(breakdown.Classes) == 1 && !breakdown.ClassesPartial
	if class == nil && allOfOneClass {
		class = &breakdown.Classes[0].Class
	}
	if class != nil {
		label := errorLabel(*class, message)
		table.Row(append(cells, label)...)
		return
	}

	label := errorLabel("", message)
	table.Row(append(cells, label)...)

	for _, text := range classCounts(breakdown) {
		blankCells := make([]string, len(cells))
		table.Row(append(blankCells, "  "+text)...)
	}
}

// sampleText formats the ID of a row's sample message. It returns "-" if the sample may not have the selected job
// class.
func sampleText(id uint64, breakdown apitypes.Breakdown, class *string) string {
	sampleUncertain := id == 0 || breakdown.ClassesPartial
	if class != nil && sampleUncertain {
		return "-"
	}
	return fmt.Sprint(id)
}

// ofClassText returns " of class NAME", or "" if class is nil.
func ofClassText(class *string) string {
	if class == nil {
		return ""
	}
	return " of class " + cli.Selector(*class)
}

// classCounts formats the number of messages of each job class, as in "230 SyncJob". It returns nil if no message has a
// job class.
func classCounts(breakdown apitypes.Breakdown) (texts []string) {
	hasClass := func(entry apitypes.ClassCount) bool { return entry.Class != "" }
	if !slices.ContainsFunc(breakdown.Classes, hasClass) {
		return nil
	}

	for _, entry := range breakdown.Classes {
		count := lowerBoundText(entry.Count, breakdown.ClassesPartial)
		texts = append(texts, count+" "+className(entry.Class))
	}
	if breakdown.ClassesPartial {
		texts = append(texts, "possibly other job classes")
	}
	return texts
}

// className formats a job class for a listing, with a placeholder for messages that have none.
func className(class string) string { return cli.Selector(cmp.Or(class, "(no job class)")) }

// lowerBoundText formats a count as "12", or as "12+" if it is partial.
func lowerBoundText(count int64, partial bool) string {
	if partial {
		return fmt.Sprint(count, "+")
	}
	return fmt.Sprint(count)
}

// withoutWidthLimit lets a table's lines wrap, because a shortened error or job class would select nothing when pasted.
func withoutWidthLimit(screen cli.Screen) cli.Screen {
	screen.Width = 0
	return screen
}
