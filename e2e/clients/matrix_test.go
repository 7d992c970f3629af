//go:build e2e

package clients

import (
	"os"
	"slices"
	"strings"
	"testing"
)

// clientMatrix returns the calls in docs/clients.md by the library's name, each with a cell for each operation. It applies the table
// of the libraries' differences to the table of common calls. An unsupported operation is "—".
func clientMatrix(t *testing.T) map[string][]string {
	t.Helper()
	text, err := os.ReadFile("../../docs/clients.md")
	if err != nil {
		t.Fatal(err)
	}
	operations := []string{"enqueue", "reserve", "ack", "ack by receipt", "wait", "extend", "nack", "batch"}
	common := make([]string, len(operations))
	rows := make(map[string][]string)
	for line := range strings.Lines(string(text)) {
		if !strings.HasPrefix(line, "|") {
			continue
		}
		row := strings.Split(strings.Trim(line, "|\n"), "|")
		for i := range row {
			row[i] = strings.TrimSpace(row[i])
		}
		if i := slices.Index(operations, row[0]); i >= 0 && len(row) == 2 {
			common[i] = row[1]
		}
		if len(row) != 5 || row[0] == "library" || row[0] == "---" {
			continue
		}
		name, receipt, wait, batch, notes := row[0], row[1], row[2], row[3], row[4]
		cells := slices.Clone(common)
		cells[slices.Index(operations, "batch")] = batch
		for i, operation := range operations {
			lacksReceipt := operation == "ack by receipt" && (receipt == "" || receipt == "none")
			lacksWait := operation == "wait" && (wait == "" || wait == "none")
			if lacksReceipt || lacksWait || strings.Contains(notes, "cannot "+operation) {
				cells[i] = "—"
			}
		}
		rows[name] = cells
	}
	return rows
}

// TestClientTable compares the matrix of docs/clients.md with what testContract finds: a library has a row, with a call for each of
// the columns, and — or the want of receipts where its case says so.
func TestClientTable(t *testing.T) {
	t.Parallel()
	rows := clientMatrix(t)
	for _, c := range slices.Concat(phpClients(), perlClients(), pythonClients()) {
		cells := rows[c.name]
		for name := c.name; cells == nil && strings.Contains(name, " "); cells = rows[name] { // an option has no row of its own
			name = name[:strings.LastIndex(name, " ")]
		}
		if cells == nil {
			t.Errorf("%s has no row", c.name)
			continue
		}
		if i := slices.IndexFunc(cells, func(cell string) bool { return cell == "" || strings.HasPrefix(cell, "—") }); i >= 0 && !(i == 3 && c.noReceipts) {
			t.Errorf("%s: its column %d is %q, but testContract shows that it can", c.name, i+1, cells[i])
		}
		several := cells[7]
		if got := strings.Contains(several, "no receipts"); got != c.noBulk {
			t.Errorf("%s: several at once is %q; its bulk shows no receipts: %v", c.name, several, c.noBulk)
		}
		if got := strings.Contains(several, "q/batch="); got == c.noBatch {
			t.Errorf("%s: several at once is %q; it can't read a list: %v", c.name, several, c.noBatch)
		}
	}
}
