package main

import (
	"cmp"
	"debug/buildinfo"
	"fmt"
	"slices"
	"strings"
)

// markdown returns the report as a section of RESULTS.md: its tables, a line with the command and the commit, and a
// list of notes. introduction is the text at the top of that file. The section does not repeat the machine if it is
// named there.
func (r *report) markdown(introduction string) string {
	var out strings.Builder
	for _, t := range r.publishedTables() {
		t.writeMarkdown(&out)
	}

	revision := cmp.Or(r.Commit, "an unknown commit")
	fmt.Fprintf(&out, "\n`%s` at %s", r.Command, revision)
	if !strings.Contains(introduction, r.Machine) {
		out.WriteString(" on " + r.Machine)
	}
	out.WriteString("\n\n")

	for _, note := range r.Notes {
		if r.publishesNote(note, introduction) {
			fmt.Fprintf(&out, "- %s\n", note)
		}
	}
	return out.String()
}

// writeMarkdown writes the table's name, headings and rows to out.
func (t *table) writeMarkdown(out *strings.Builder) {
	fmt.Fprintf(out, "\n%s:\n\n", t.Name)
	fmt.Fprintf(out, "| %s |\n", strings.Join(t.Columns, " | "))
	fmt.Fprintf(out, "|%s\n", strings.Repeat(" --- |", len(t.Columns)))

	for _, row := range t.Rows {
		line := strings.Join(cells(row), " | ")
		fmt.Fprintf(out, "| %s |\n", line)
	}
}

// publishesNote reports whether a note belongs in the section. Performance targets and repeats of the introduction do not.
func (r *report) publishesNote(note, introduction string) bool {
	// Keep the other servers' versions, because the sections are measured at different times.
	if slices.Contains(r.peers, note) {
		return true
	}

	repeatsIntroduction := strings.Contains(introduction, note)
	statesTargets := strings.Contains(note, targetsAre)
	return !repeatsIntroduction && !statesTargets
}

// targetsAre marks a note that states targets.
const targetsAre = "qserver's targets are"

// commitOf returns the commit that a binary was built from, or "" if it does not record one.
func commitOf(binary string) string {
	info, err := buildinfo.ReadFile(binary)
	if err != nil {
		return ""
	}

	var commit, changes string
	for _, setting := range info.Settings {
		switch {
		case setting.Key == "vcs.revision":
			commit = fmt.Sprintf("%.8s", setting.Value)
		case setting.Key == "vcs.modified" && setting.Value == "true":
			changes = " with uncommitted changes"
		}
	}
	return commit + changes
}

// Columns are also the field names of -json, so only the Markdown omits or renames them.
var (
	unpublished = []string{"aim", "set, of the blog's", "get+delete, of the blog's", "of 100 gets", "bystander max", "bystander jobs",
		"p90", "p99.9", "anonymous", "cuts with a loss", "oldest loss"}
	headings = map[string]string{
		"a second": "per second", "wanted a second": "offered/s", "through a second": "completed/s", "set a second": "set/s",
		"what": "measure", "figure": "result", "answer": "response",
		"rest on disk":       "other files",
		"bytes a connection": "bytes per connection", "of a core": "CPU, share of a core", "while somebody asks for": "concurrent request",
	}
	// A parameter that is the same in all rows moves to the caption.
	parameters = []string{"server", "shape", "messages", "bytes", "disk", "cuts"}
)

// publishedTables returns the tables that the -tables flag selects, rearranged to be compact in Markdown.
func (r *report) publishedTables() (tables []*table) {
	for i, t := range r.Tables {
		isSelected := r.published == nil || slices.Contains(r.published, i+1) // The flag counts from 1.
		if !isSelected {
			continue
		}

		// Put consecutive tables about the same cases side by side.
		if last := len(tables) - 1; last >= 0 && tables[last].canJoin(t) {
			tables[last] = tables[last].joined(t)
		} else {
			tables = append(tables, t)
		}
	}

	// Give tables of rates and CPU times one row per server, and drop the columns that are not for publication.
	for i, t := range tables {
		if slices.Equal(t.Columns, rateColumns) || slices.Equal(t.Columns, cpuColumns) {
			t = t.pivotByServer()
		}
		tables[i] = t.withPublishedColumns()
	}
	return tables
}

// withPublishedColumns returns a copy of t for publication in Markdown. It drops the columns that are listed in
// unpublished, and renames those that are listed in headings.
func (t *table) withPublishedColumns() *table {
	var constants []string
	narrow := &table{Name: t.Name, Rows: make([][]any, len(t.Rows))}
	for columnIndex, column := range t.Columns {
		if slices.Contains(unpublished, column) {
			continue
		}

		// A parameter that is the same in all rows moves to the table's name, as in "Pauses (messages: 1,000)".
		values := t.distinct(columnIndex)
		isConstant := len(t.Rows) > 1 && len(values) == 1
		if isConstant && slices.Contains(parameters, column) {
			constants = append(constants, column+": "+values[0])
			continue
		}

		if heading, ok := headings[column]; ok {
			column = heading
		}
		narrow.Columns = append(narrow.Columns, column)
		for i, row := range t.Rows {
			if columnIndex < len(row) {
				narrow.Rows[i] = append(narrow.Rows[i], row[columnIndex])
			}
		}
	}

	if len(constants) > 0 {
		narrow.Name += " (" + strings.Join(constants, "; ") + ")"
	}
	return narrow
}

// distinct returns the different texts of a column, in the order of the rows.
func (t *table) distinct(column int) (texts []string) {
	for _, row := range t.Rows {
		if column >= len(row) {
			continue
		}

		text := cells(row)[column]
		if !slices.Contains(texts, text) {
			texts = append(texts, text)
		}
	}
	return texts
}

// pivotByServer pivots a table that has one measurement per row. The result has a row for each server, and a column for
// each workload, such as "set, 8 connections".
func (t *table) pivotByServer() *table {
	pivot := &table{Name: t.Name, Columns: []string{"server"}}
	servers := t.distinct(serverColumn)
	for _, name := range servers {
		pivot.row(name)
	}

	for _, row := range t.Rows {
		text := cells(row)
		workloadColumn := pivot.ensureColumn(t.workloadHeading(text))
		serverRow := slices.Index(servers, text[serverColumn])
		pivot.Rows[serverRow][workloadColumn] = row[measurementColumn]
	}
	return pivot
}

// These index rateColumns and cpuColumns, one of which a table must have for pivotByServer.
const (
	operationColumn = iota
	bytesColumn
	connectionsColumn
	serverColumn
	measurementColumn
)

// workloadHeading names the workload of a row, as in "set, 8 connections, 200 bytes". It includes the connections and
// the body size only if they vary in t.
func (t *table) workloadHeading(row []string) string {
	heading := row[operationColumn]

	if len(t.distinct(connectionsColumn)) > 1 {
		heading += ", " + row[connectionsColumn] + " connection"
		if row[connectionsColumn] != "1" {
			heading += "s"
		}
	}

	if len(t.distinct(bytesColumn)) > 1 {
		heading += ", " + row[bytesColumn] + " bytes"
	}
	return heading
}

// ensureColumn returns the index of a column, which it adds with empty cells if t lacks it.
func (t *table) ensureColumn(heading string) int {
	if index := slices.Index(t.Columns, heading); index >= 0 {
		return index
	}

	t.Columns = append(t.Columns, heading)
	for i := range t.Rows {
		t.Rows[i] = append(t.Rows[i], nil)
	}
	return len(t.Columns) - 1
}

// isShapeTable reports whether t comes from the shapes scenario, whose tables have shapeColumns before their results.
func (t *table) isShapeTable() bool {
	if len(t.Columns) <= len(shapeColumns) {
		return false
	}

	leadingColumns := t.Columns[:len(shapeColumns)]
	return slices.Equal(leadingColumns, shapeColumns)
}

// canJoin reports whether both tables come from the shapes scenario and have equally many rows.
func (t *table) canJoin(other *table) bool {
	bothFromShapes := t.isShapeTable() && other.isShapeTable()
	return bothFromShapes && len(t.Rows) == len(other.Rows)
}

// joined returns a new table with the results of t and other side by side. The tables must satisfy canJoin.
func (t *table) joined(other *table) *table {
	firstResult := len(shapeColumns) // The columns before it name the case, and are needed only once.
	both := &table{
		Name:    t.Name + "; " + strings.ToLower(other.Name),
		Columns: slices.Concat(t.Columns, other.Columns[firstResult:]),
	}

	for i, row := range t.Rows {
		otherResults := other.Rows[i][firstResult:]
		both.row(slices.Concat(row, otherResults)...)
	}
	return both
}
