package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// A table is a Markdown table that bench has written.
type table struct {
	columns []string
	rows    [][]string
}

// firstTable parses the first table of the named section in results, the text of RESULTS.md.
func firstTable(results, section string) (table, error) {
	_, fromSection, _ := strings.Cut(results, "<!-- begin "+section+":")
	sectionText, _, _ := strings.Cut(fromSection, "<!-- end ")

	// The table runs from the first line that begins with "|" to the next blank line.
	_, afterFirstBar, _ := strings.Cut(sectionText, "\n|")
	tableText, _, _ := strings.Cut("|"+afterFirstBar, "\n\n")

	var rows [][]string
	for line := range strings.SplitSeq(tableText, "\n") { // such as "| redis | 1,200 |"
		line = strings.TrimPrefix(line, "| ")
		line = strings.TrimSuffix(line, " |")
		rows = append(rows, strings.Split(line, " | "))
	}

	const firstDataRow = 2 // after the headings and the separator, "| --- |"
	if len(rows) <= firstDataRow {
		return table{}, fmt.Errorf("the section %q has no table", section)
	}
	return table{columns: rows[0], rows: rows[firstDataRow:]}, nil
}

// cells returns a column's cells in the rows of one server.
func (t table) cells(server, column string) (cells []string) {
	columnIndex := slices.Index(t.columns, column)
	if columnIndex < 0 {
		return nil
	}

	for _, row := range t.rows {
		if columnIndex < len(row) && slices.Contains(row, server) {
			cells = append(cells, row[columnIndex])
		}
	}
	return cells
}

var units = map[string]float64{"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}

// parseCell parses the number at the start of a table cell: 1200 for "1,200 (900..1,500)", or 1536 bytes for "1.5 KiB".
func parseCell(cell string) (float64, error) {
	withoutCommas := strings.ReplaceAll(cell, ",", "")
	digits, unit, _ := strings.Cut(withoutCommas, " ")

	multiplier, isSize := units[unit]
	if !isSize {
		multiplier = 1
	}

	value, err := strconv.ParseFloat(digits, 64)
	return value * multiplier, err
}
