package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"text/tabwriter"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// A report is the outcome of a scenario: what was run where, tables, notes.
type report struct {
	Scenario string   `json:"scenario"`
	Section  string   `json:"section"` // of a Markdown file
	Title    string   `json:"title"`
	Command  string   `json:"command"`
	Commit   string   `json:"commit,omitempty"` // of qserver
	Machine  string   `json:"machine"`
	Tables   []*table `json:"tables"`
	Notes    []string `json:"notes,omitempty"`
	Failure  string   `json:"failure,omitempty"` // the error that stopped the scenario

	published []int    // the numbers, from 1, of the tables that go into Markdown; nil for all
	peers     []string // the notes that name the version of a peer
}

// A table has one row per measurement. A cell is a printable value, such as a rate or a string, or nil if it is empty.
type table struct {
	Name    string
	Columns []string
	Rows    [][]any
}

// table adds an empty table to the report and returns it.
func (r *report) table(name string, columns ...string) *table {
	t := &table{Name: name, Columns: columns}
	r.Tables = append(r.Tables, t)
	return t
}

// noGoal is the empty cell in the column "aim" of a result that has no target value.
var noGoal any

// row appends a row with one value for each column.
func (t *table) row(values ...any) { t.Rows = append(t.Rows, values) }

// note adds a formatted remark to the report, unless it already has the same one.
func (r *report) note(format string, args ...any) {
	note := fmt.Sprintf(format, args...)
	if !slices.Contains(r.Notes, note) {
		r.Notes = append(r.Notes, note)
	}
}

// notePeer adds a note with the version of a peer. Every section keeps these, because sections are measured at different times.
func (r *report) notePeer(note string) {
	r.note("%s", note)
	r.peers = append(r.peers, note)
}

// MarshalJSON encodes the table with each row as an object, whose keys are the column names.
func (t *table) MarshalJSON() ([]byte, error) {
	rows := make([]map[string]any, len(t.Rows))
	for i, row := range t.Rows {
		rows[i] = make(map[string]any, len(row))
		for j, value := range row {
			rows[i][t.Columns[j]] = value
		}
	}

	return json.Marshal(map[string]any{"name": t.Name, "columns": t.Columns, "rows": rows})
}

// cells formats each value of a row as text. A nil value becomes an empty cell.
func cells(row []any) []string {
	texts := make([]string, len(row))
	for i, value := range row {
		if value != nil {
			texts[i] = fmt.Sprint(value)
		}
	}
	return texts
}

// write prints the report. If complete is set, it also replaces the report's section in the -markdown file, if any.
func (e *env) write(w io.Writer, complete bool) error {
	e.Commit = commitOf(e.binary)
	if e.sectionsFile != "" && complete {
		if err := e.replaceIn(e.sectionsFile); err != nil {
			return err
		}
	}

	if e.json {
		enc := json.NewEncoder(w)
		enc.SetIndent("", "  ")
		return enc.Encode(e.report)
	}

	_, err := io.WriteString(w, e.text())
	return err
}

// text formats the report for a terminal: a heading, the tables with aligned columns, and the notes.
func (r *report) text() string {
	var out strings.Builder
	fmt.Fprintf(&out, "%s: %s\n%s\n%s\n", r.Scenario, r.Title, r.Machine, r.Command)

	for _, t := range r.Tables {
		fmt.Fprintf(&out, "\n%s\n", t.Name)

		const columnGap = 3
		aligned := tabwriter.NewWriter(&out, 0, 0, columnGap, ' ', 0)
		fmt.Fprintln(aligned, strings.Join(t.Columns, "\t"))
		for _, row := range t.Rows {
			fmt.Fprintln(aligned, strings.Join(cells(row), "\t"))
		}
		aligned.Flush()
	}

	return out.String() + "\n" + r.notes()
}

// notes formats the report's notes as a bulleted list.
func (r *report) notes() string {
	if len(r.Notes) == 0 {
		return ""
	}
	return "- " + strings.Join(r.Notes, "\n- ") + "\n"
}

// A section of a Markdown file lies between the lines "<!-- begin NAME: SCENARIO FLAGS -->" and "<!-- end NAME -->".
type section struct {
	file string
	name string
	args []string // scenario and flags that wrote it
	from int      // where its text begins
	to   int
}

// readSections returns the parts of a Markdown file between the lines "<!-- begin NAME: ARGS -->" and "<!-- end NAME -->".
func readSections(file string) (sections []section, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}

	offset := 0
	for {
		found, ok := nextSectionHead(text, offset)
		if !ok {
			return sections, nil
		}

		endMarker := []byte("<!-- end " + found.name + " -->\n")
		length := bytes.Index(text[found.from:], endMarker)
		if length < 0 {
			return nil, fmt.Errorf("%s: section %q has no end", file, found.name)
		}

		found.file = file
		found.to = found.from + length
		sections = append(sections, found)
		offset = found.to
	}
}

// nextSectionHead returns the name, args and start of the first section that begins in text[at:], if there is one.
func nextSectionHead(text []byte, at int) (s section, ok bool) {
	const opening, closing = "<!-- begin ", " -->\n"
	skipped, rest, ok := bytes.Cut(text[at:], []byte(opening))
	if !ok {
		return section{}, false
	}

	head, _, _ := bytes.Cut(rest, []byte(closing))
	name, args, _ := strings.Cut(string(head), ": ")
	lineLength := len(opening) + len(head) + len(closing)
	return section{name: name, args: strings.Fields(args), from: at + len(skipped) + lineLength}, true
}

// replaceIn replaces the text of the report's section in a Markdown file. The section must exist.
func (r *report) replaceIn(file string) error {
	sections, err := readSections(file)
	if err != nil {
		return err
	}

	at := slices.IndexFunc(sections, func(s section) bool { return s.name == r.Section })
	if at < 0 {
		return fmt.Errorf("%s has no section %q", file, r.Section)
	}

	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}

	// The new text leaves out what the file's introduction already says, such as the machine.
	introduction := string(text[:sections[0].from])
	markdown := r.markdown(introduction)

	before := text[:sections[at].from]
	after := text[sections[at].to:]
	updated := slices.Concat(before, []byte(markdown), after)
	return os.WriteFile(file, updated, 0o644)
}

// These are the types of table cells. Each prints in a readable form, and marshals to JSON as a plain number in its
// base unit: operations per second, bytes or seconds.
type (
	rate     float64 // operations a second
	count    int64
	size     int64 // bytes
	duration time.Duration
	ratio    float64
	share    float64 // a fraction, printed as a percentage
)

// String rounds the rate to a whole number, as in "12,346".
func (r rate) String() string  { return count(r + 0.5).String() }
func (r ratio) String() string { return strconv.FormatFloat(float64(r), 'f', 2, 64) }
func (s share) String() string { return strconv.FormatFloat(100*float64(s), 'f', 1, 64) + " %" }

// String formats the count with thousands separators, as in "-1,234,567".
func (c count) String() string {
	text := strconv.FormatInt(int64(c), 10)

	// Insert commas from the right, but none directly after a minus sign.
	for i := len(text) - 3; i > 0 && text[i-1] != '-'; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

// String formats the size in the largest binary unit that fits, as in "1.5 MiB".
func (s size) String() string {
	const (
		kib = 1 << 10
		mib = 1 << 20
		gib = 1 << 30
	)

	byteCount := float64(s)
	switch {
	case s < 0:
		return "-" + (-s).String()
	case s >= gib:
		return fmt.Sprintf("%.2f GiB", byteCount/gib)
	case s >= mib:
		return fmt.Sprintf("%.1f MiB", byteCount/mib)
	case s >= kib:
		return fmt.Sprintf("%.0f KiB", byteCount/kib)
	}
	return fmt.Sprintf("%d B", int64(s))
}

// String formats the duration in the largest unit that fits, as in "250 µs", "1.50 s" or "2m5s".
func (s duration) String() string {
	switch d := time.Duration(s); {
	case d >= time.Minute:
		return d.Round(time.Second).String()
	case d >= time.Second:
		return fmt.Sprintf("%.2f s", d.Seconds())
	case d >= time.Millisecond:
		return fmt.Sprintf("%.2f ms", float64(d)/float64(time.Millisecond))
	default:
		return fmt.Sprintf("%.0f µs", float64(d)/float64(time.Microsecond))
	}
}

// MarshalJSON encodes the duration as a number of seconds.
func (s duration) MarshalJSON() ([]byte, error) { return json.Marshal(time.Duration(s).Seconds()) }

// A spread holds the results of several rounds, with their median, minimum and maximum.
type spread[T ~float64] struct {
	Median T   `json:"median"`
	Min    T   `json:"min"`
	Max    T   `json:"max"`
	Turns  []T `json:"turns"`
}

// spreadOf summarizes at least one round. The median of an even number of rounds is the mean of the middle two.
func spreadOf[T ~float64](turns []T) spread[T] {
	sorted := slices.Sorted(slices.Values(turns))
	upperMiddle := sorted[len(sorted)/2]
	lowerMiddle := sorted[(len(sorted)-1)/2]

	return spread[T]{
		Median: (upperMiddle + lowerMiddle) / 2,
		Min:    sorted[0],
		Max:    sorted[len(sorted)-1],
		Turns:  turns,
	}
}

// String formats the spread as "median (min..max)", or as a single value if there was only one round.
func (s spread[T]) String() string {
	if len(s.Turns) == 1 {
		return fmt.Sprint(s.Median)
	}
	return fmt.Sprintf("%v (%v..%v)", s.Median, s.Min, s.Max)
}

// ratios returns the spread of of[i]/by[i]. It pairs results by round, because those were measured close together.
func ratios[T ~float64](of, by []T) spread[ratio] {
	byRound := make([]ratio, min(len(of), len(by)))
	for i := range byRound {
		byRound[i] = ratio(of[i] / by[i])
	}
	return spreadOf(byRound)
}

// latencies is a histogram from 1 µs to 1 minute with three significant digits. Its methods are safe for concurrent use.
type latencies struct {
	mu        sync.Mutex
	histogram *hdrhistogram.Histogram
}

const (
	minLatency = time.Microsecond
	maxLatency = time.Minute
)

func newLatencies() *latencies {
	const significantDigits = 3
	return &latencies{histogram: hdrhistogram.New(int64(minLatency), int64(maxLatency), significantDigits)}
}

// add records latency, clamped to the histogram's range.
func (l *latencies) add(latency time.Duration) {
	clamped := min(max(latency, minLatency), maxLatency)

	l.mu.Lock()
	l.histogram.RecordValue(int64(clamped)) // cannot fail within its range
	l.mu.Unlock()
}

// merge adds the values of other, which must no longer change.
func (l *latencies) merge(other *latencies) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.histogram.Merge(other.histogram)
}

func (l *latencies) count() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.histogram.TotalCount()
}

// percentile returns the latency at a percentile from 0 to 100: 50 gives the median, and 100 the maximum.
func (l *latencies) percentile(percentile float64) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Duration(l.histogram.ValueAtPercentile(percentile))
}

// percentiles are the column headings for the values that latencies.percentiles returns.
var percentiles = []string{"p50", "p90", "p99", "p99.9", "max"}

// percentiles returns the table cells for the columns p50, p90, p99, p99.9 and max.
func (l *latencies) percentiles() (values []any) {
	for _, percent := range []float64{50, 90, 99, 99.9, 100} {
		values = append(values, duration(l.percentile(percent)))
	}
	return values
}
