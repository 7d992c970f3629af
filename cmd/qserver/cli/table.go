package cli

import (
	"cmp"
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
func NewTable(heads ...string) *Table {
	t := &Table{alignRight: make([]bool, len(heads)), truncatedColumn: -1}
	for i, head := range heads {
		name, right := strings.CutPrefix(head, ">")
		name, shorten := strings.CutPrefix(name, "~")
		t.alignRight[i] = right
		if shorten {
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
func (t *Table) Style(column int, style Style) { t.rows[len(t.rows)-1][column].style = style }

// columnWidths returns the width of each column, and by how much the table is wider than the screen. If the table does
// not fit, columns whose cells are all empty get the width 0, which hides them.
func (t *Table) columnWidths(s Screen) (widths []int, excess int) {
	widths = make([]int, len(t.headings))
	tableWidth := -len(columnGap) // the last column has no gap
	for i := range t.headings {
		widths[i] = t.fullWidth(i)
		tableWidth += widths[i] + len(columnGap)
	}

	unlimited := s.Width == 0
	if unlimited || tableWidth <= s.Width {
		return widths, 0
	}

	for i := range t.headings {
		if t.isEmptyColumn(i) {
			tableWidth -= widths[i] + len(columnGap)
			widths[i] = 0
		}
	}
	return widths, max(tableWidth-s.Width, 0)
}

// fullWidth returns the width that a column needs for its heading and all its cells.
func (t *Table) fullWidth(column int) int {
	width := displayWidth(t.headings[column])
	for _, row := range t.rows {
		width = max(width, displayWidth(row[column].text))
	}
	return width
}

// isEmptyColumn reports whether a column has no text below its heading.
func (t *Table) isEmptyColumn(column int) bool {
	return !slices.ContainsFunc(t.rows, func(row []cell) bool { return row[column].text != "" })
}

// Write prints the table, truncated to the screen's width. If s.Width is 0, as for a pipe, nothing is truncated.
func (t *Table) Write(s Screen) error {
	widths, excess := t.columnWidths(s)
	if i := t.truncatedColumn; i >= 0 {
		widths[i] = truncatedWidth(widths[i], excess, s.Width)
	}

	var b strings.Builder
	hasHeadings := strings.Join(t.headings, "") != ""
	if hasHeadings {
		b.WriteString(t.formatRow(s, t.headerRow(), widths))
	}
	for _, row := range t.rows {
		b.WriteString(t.formatRow(s, row, widths))
	}

	_, err := io.WriteString(s, b.String())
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
	heads := make([]cell, len(t.headings))
	for i, head := range t.headings {
		heads[i] = cell{head, Bold}
	}
	return heads
}

// formatRow returns one line of the table. Its cells are padded to widths, and truncated at the screen's edge.
func (t *Table) formatRow(s Screen, row []cell, widths []int) string {
	var line strings.Builder
	remaining := cmp.Or(s.Width, math.MaxInt) // the room that is left on the line
	for i, c := range row {
		// A width of 0 hides the column.
		if widths[i] == 0 {
			continue
		}
		if i > 0 {
			line.WriteString(columnGap)
			remaining -= len(columnGap)
		}

		text, used := t.formatCell(s, c, i, widths[i], remaining)
		line.WriteString(text)
		remaining -= used
	}
	return strings.TrimRight(line.String(), " ") + "\n"
}

// formatCell returns c painted, padded to width and cut to the room left on the line, and how much room it uses.
func (t *Table) formatCell(s Screen, c cell, column, width, room int) (painted string, used int) {
	text := c.text
	if column == t.truncatedColumn {
		text = Shorten(text, width)
	}
	text = Shorten(text, room)

	// Measure the text before Paint adds escape sequences, which take no room.
	textWidth := displayWidth(text)
	padding := max(min(width, room)-textWidth, 0)
	return t.align(column, s.Paint(c.style, text), padding), textWidth + padding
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
