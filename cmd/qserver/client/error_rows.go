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

// fetchErrorGroups requests the dead letters, retries or handled failures that q selects, summarized as one row for
// each error. It warns on stderr if the list is incomplete.
func fetchErrorGroups(ctx context.Context, r *remote.Server, q errorQuery, stderr io.Writer) (errorList, error) {
	params := fullPageQuery()
	if q.class != nil {
		params.Set("class", *q.class)
	}
	uri := withQuery(listPath(q.endpoint, q.queues), params)
	rows, partial, err := r.ListPartial(ctx, uri, q.endpoint)
	if err != nil {
		return errorList{}, err
	}

	if q.class != nil {
		// An older server ignores the class parameter. Fail rather than show the errors of other classes.
		if err := checkClassOfRows(rows, q.endpoint, *q.class); err != nil {
			return errorList{}, err
		}
	}
	if partial || slices.ContainsFunc(rows, isPartialRow) { // only retries have these fields
		fmt.Fprintln(stderr, "not all retries were counted, so errors may be missing; -messages lists every retry of a queue")
	}

	rows = limitRows(rows, q.limit, stderr)
	return errorList{endpoint: q.endpoint, rows: rows, partial: partial}, nil
}

func (l errorList) writeJSON(w io.Writer) error {
	output := map[string]any{l.endpoint: l.rows}
	if l.partial {
		output["partial"] = true
	}
	return json.NewEncoder(w).Encode(output)
}

func isPartialRow(row json.RawMessage) bool {
	var g apitypes.RetryGroup
	return json.Unmarshal(row, &g) == nil && g.Partial
}

// checkClassOfRows returns errOlderServer if the rows show that the server ignored the class parameter. Such a server
// sends errors and retries without a breakdown by job class, and failures of every job class.
func checkClassOfRows(rows []json.RawMessage, name, class string) error {
	groups, err := remote.Decode[apitypes.ErrorGroup](rows)
	for _, g := range groups {
		hasOtherClass := name == "failures" && g.Class != class
		lacksBreakdown := name != "failures" && g.Classes == nil && !g.ClassesPartial
		if hasOtherClass || lacksBreakdown {
			return errOlderServer
		}
	}
	return err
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
func addErrorRows(t *cli.Table, message string, b apitypes.Breakdown, class *string, cells ...string) {
	if class == nil && len(b.Classes) == 1 && !b.ClassesPartial {
		class = &b.Classes[0].Class
	}
	if class != nil {
		t.Row(append(cells, errorLabel(*class, message))...)
		return
	}
	t.Row(append(cells, errorLabel("", message))...)
	for _, text := range classCounts(b) {
		t.Row(append(make([]string, len(cells)), "  "+text)...)
	}
}

// sampleText formats the ID of a row's sample message. It returns "-" if the sample may not have the selected job
// class.
func sampleText(id uint64, b apitypes.Breakdown, class *string) string {
	if class != nil && (id == 0 || b.ClassesPartial) {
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

// classCounts returns texts such as "230 SyncJob", or none if no message is a framework's job.
func classCounts(b apitypes.Breakdown) (texts []string) {
	if !slices.ContainsFunc(b.Classes, func(c apitypes.ClassCount) bool { return c.Class != "" }) {
		return nil
	}
	for _, c := range b.Classes {
		texts = append(texts, lowerBoundText(c.Count, b.ClassesPartial)+" "+className(c.Class))
	}
	if b.ClassesPartial {
		texts = append(texts, "possibly other job classes")
	}
	return texts
}

func className(class string) string { return cli.Selector(cmp.Or(class, "(no job class)")) }

// lowerBoundText formats n, followed by "+" if the count is partial.
func lowerBoundText(n int64, partial bool) string {
	if partial {
		return fmt.Sprint(n, "+")
	}
	return fmt.Sprint(n)
}

// withoutWidthLimit lets a table's lines wrap, because a shortened error or job class would select nothing when pasted.
func withoutWidthLimit(s cli.Screen) cli.Screen {
	s.Width = 0
	return s
}
