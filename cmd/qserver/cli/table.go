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
	for i, head := range t.headings {
		for _, row := range t.rows {
			widths[i] = max(widths[i], displayWidth(row[i].text))
		}
		widths[i] = max(widths[i], displayWidth(head))
		tableWidth += widths[i] + len(columnGap)
	}

	unlimited := s.Width == 0
	if unlimited || tableWidth <= s.Width {
		return widths, 0
	}

	for i := range t.headings {
		hasText := slices.ContainsFunc(t.rows, func(row []cell) bool { return row[i].text != "" })
		if !hasText {
			tableWidth -= widths[i] + len(columnGap)
			widths[i] = 0
		}
	}
	return widths, max(tableWidth-s.Width, 0)
}

// Write prints the table, truncated to the screen's width. If s.Width is 0, as for a pipe, nothing is truncated.
func (t *Table) Write(s Screen) error {
	widths, excess := t.columnWidths(s)
	if t.truncatedColumn >= 0 {
		// This column gives up the excess width, but is not cut below a fifth of the screen or 8 cells.
		fullWidth := widths[t.truncatedColumn]
		minWidth := max(s.Width/5, 8)
		if fullWidth > minWidth {
			widths[t.truncatedColumn] = max(fullWidth-excess, minWidth)
		}
	}

	var b strings.Builder
	hasHeadings := strings.Join(t.headings, "") != ""
	if hasHeadings {
		heads := make([]cell, len(t.headings))
		for i, head := range t.headings {
			heads[i] = cell{head, Bold}
		}
		b.WriteString(t.formatRow(s, heads, widths))
	}
	for _, row := range t.rows {
		b.WriteString(t.formatRow(s, row, widths))
	}

	_, err := io.WriteString(s, b.String())
	return err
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

		// Cut the text to fit, and measure it before Paint adds escape sequences, which take no room.
		text := c.text
		if i == t.truncatedColumn {
			text = Shorten(text, widths[i])
		}
		text = Shorten(text, remaining)
		textWidth := displayWidth(text)
		cellWidth := min(widths[i], remaining)
		pad := strings.Repeat(" ", max(cellWidth-textWidth, 0))
		remaining -= textWidth + len(pad)

		text = s.Paint(c.style, text)
		switch {
		case t.alignRight[i]:
			line.WriteString(pad + text)
		case i < len(row)-1:
			line.WriteString(text + pad)
		default:
			line.WriteString(text)
		}
	}
	return strings.TrimRight(line.String(), " ") + "\n"
}
