package cli

import (
	"io"
	"math"
	"slices"
	"strings"
)

// Table collects rows of text and prints them in aligned columns.
type Table struct {
	headings        []string
	alignRight      []bool // whether each column is right-aligned
	truncatedColumn int    // the column to truncate if the terminal is too narrow, or -1
	rows            [][]cell
}

// columnGap separates the columns of a table.
const columnGap = "  "

type cell struct {
	text  string
	style Style
}

// NewTable returns a table with the given column headings. The prefix > right-aligns a column, as for numbers. The
// prefix ~ marks the column to truncate if the terminal is too narrow. An example is NewTable("~queue", ">ready"). If
// all headings are empty, the table has no header row.
func NewTable(headings ...string) *Table {
	t := &Table{alignRight: make([]bool, len(headings)), truncatedColumn: -1}
	for i, heading := range headings {
		name, alignRight := strings.CutPrefix(heading, ">")
		name, truncate := strings.CutPrefix(name, "~")

		t.alignRight[i] = alignRight
		if truncate {
			t.truncatedColumn = i
		}
		t.headings = append(t.headings, name)
	}
	return t
}

// Row adds a row. It must not have more cells than the table has columns.
func (t *Table) Row(texts ...string) {
	row := make([]cell, len(t.headings))
	for i, text := range texts {
		row[i].text = text
	}
	t.rows = append(t.rows, row)
}

// Style gives a style to a column of the last row.
func (t *Table) Style(column int, style Style) {
	lastRow := t.rows[len(t.rows)-1]
	lastRow[column].style = style
}

// RemoveColumn removes the column with a heading, given without its prefixes. The column to truncate must precede it.
func (t *Table) RemoveColumn(heading string) {
	column := slices.Index(t.headings, heading)
	t.headings = slices.Delete(t.headings, column, column+1)
	t.alignRight = slices.Delete(t.alignRight, column, column+1)
	for i, row := range t.rows {
		t.rows[i] = slices.Delete(row, column, column+1)
	}
}

// columnWidths returns the width of each column, and by how much the table is wider than the screen. If the table does
// not fit, columns whose cells are all empty get the width 0, which hides them.
func (t *Table) columnWidths(screen Screen) (widths []int, excess int) {
	widths = make([]int, len(t.headings))
	tableWidth := -len(columnGap) // the last column has no gap
	for i := range t.headings {
		widths[i] = t.fullWidth(i)
		tableWidth += widths[i] + len(columnGap)
	}

	unlimited := screen.Width == 0
	if unlimited || tableWidth <= screen.Width {
		return widths, 0
	}

	for i := range t.headings {
		if t.isEmptyColumn(i) {
			tableWidth -= widths[i] + len(columnGap)
			widths[i] = 0
		}
	}
	return widths, max(tableWidth-screen.Width, 0)
}

// fullWidth returns the width that a column needs for its heading and all its cells.
func (t *Table) fullWidth(column int) int {
	width := columns.StringWidth(t.headings[column])
	for _, row := range t.rows {
		width = max(width, columns.StringWidth(row[column].text))
	}
	return width
}

// isEmptyColumn reports whether a column has no text below its heading.
func (t *Table) isEmptyColumn(column int) bool {
	hasText := func(row []cell) bool { return row[column].text != "" }
	return !slices.ContainsFunc(t.rows, hasText)
}

// Write prints the table, truncated to the screen's width. If screen.Width is 0, as for a pipe, nothing is truncated.
func (t *Table) Write(screen Screen) error {
	widths, excess := t.columnWidths(screen)
	if column := t.truncatedColumn; column >= 0 {
		widths[column] = truncatedWidth(widths[column], excess, screen.Width)
	}

	var text strings.Builder
	hasHeadings := strings.Join(t.headings, "") != ""
	if hasHeadings {
		text.WriteString(t.formatRow(screen, t.headerRow(), widths))
	}
	for _, row := range t.rows {
		text.WriteString(t.formatRow(screen, row, widths))
	}

	_, err := io.WriteString(screen, text.String())
	return err
}

// truncatedWidth takes excess from a column's width, but does not cut it below a fifth of the screen or 8 cells.
func truncatedWidth(width, excess, screenWidth int) int {
	minWidth := max(screenWidth/5, 8)
	if width <= minWidth {
		return width
	}
	return max(width-excess, minWidth)
}

// headerRow returns the headings as bold cells.
func (t *Table) headerRow() []cell {
	row := make([]cell, len(t.headings))
	for i, heading := range t.headings {
		row[i] = cell{text: heading, style: Bold}
	}
	return row
}

// formatRow returns one line of the table. Its cells are padded to widths, and truncated at the screen's edge.
func (t *Table) formatRow(screen Screen, row []cell, widths []int) string {
	remaining := screen.Width // the room that is left on the line
	if remaining == 0 {
		remaining = math.MaxInt // no limit, as for a pipe
	}

	var line strings.Builder
	for i, content := range row {
		// A width of 0 hides the column.
		if widths[i] == 0 {
			continue
		}

		if i > 0 {
			line.WriteString(columnGap)
			remaining -= len(columnGap)
		}

		text, used := t.formatCell(screen, content, i, widths[i], remaining)
		line.WriteString(text)
		remaining -= used
	}

	return strings.TrimRight(line.String(), " ") + "\n"
}

// formatCell styles a cell's text, pads it to width and cuts it to the room left on the line. It also returns how much
// of that room the result uses.
func (t *Table) formatCell(screen Screen, content cell, column, width, room int) (painted string, used int) {
	text := content.text
	if column == t.truncatedColumn {
		text = Shorten(text, width)
	}
	text = Shorten(text, room)

	// Measure the text before Paint adds escape sequences, which take no room.
	textWidth := columns.StringWidth(text)
	padding := max(min(width, room)-textWidth, 0)

	styled := screen.Paint(content.style, text)
	return t.align(column, styled, padding), textWidth + padding
}

// align adds padding spaces on the side of text that its column requires, but none at the end of the line.
func (t *Table) align(column int, text string, padding int) string {
	pad := strings.Repeat(" ", padding)
	switch {
	case t.alignRight[column]:
		return pad + text
	case column < len(t.headings)-1:
		return text + pad
	}
	return text
}
