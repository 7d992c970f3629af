package metrics

import (
	"bufio"
	"fmt"
	"regexp"
	"regexp/syntax"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"

	"qserver/storage"
)

// family defines a metric: its name, help text and type, and how to read its values from a T.
type family[T any] struct {
	name, help string
	kind       prometheus.ValueType
	label      string // name of the label that distinguishes the series; "" for a single series
	series     []series[T]
}

type series[T any] struct {
	value string // of the label
	read  func(*T) float64
}

// one returns the series list of a metric with a single series.
func one[T any](read func(*T) float64) []series[T] { return []series[T]{{read: read}} }

const (
	counter = prometheus.CounterValue
	gauge   = prometheus.GaugeValue
)

// queueFamilies are the metrics of each queue. Prometheus keeps each series of each queue for weeks, so there are few.
var queueFamilies = []family[storage.QueueStats]{
	{"qserver_queue_messages", "Messages in the queue, by state. A high ready count " +
		"indicates slow or missing workers. The dead count omits expired messages.", gauge, "state", messagesByState},
	{"qserver_queue_message_bytes", "Total body size of the queue's live messages.", gauge, "",
		one(func(q *storage.QueueStats) float64 { return float64(q.Bytes) })},
	{"qserver_queue_oldest_age_seconds", "Time since the oldest ready or reserved message became due, or 0 if there is none.",
		gauge, "", one(func(q *storage.QueueStats) float64 { return q.Age.Seconds() })},
	{"qserver_queue_oldest_reserved_seconds", "Age of the oldest reservation. High values indicate a hung worker.",
		gauge, "", one(func(q *storage.QueueStats) float64 { return q.OldestReserved.Seconds() })},
	{"qserver_queue_waiting_consumers", "Idle workers that wait on the queue. 0 with ready messages indicates busy or missing workers.",
		gauge, "", one(func(q *storage.QueueStats) float64 { return float64(q.Waiters) })},
	{"qserver_queue_working_consumers", "Workers holding reservations in the queue.",
		gauge, "", one(func(q *storage.QueueStats) float64 { return float64(q.Working) })},
	{"qserver_queue_paused", "1 while delivery is paused.",
		gauge, "", one(func(q *storage.QueueStats) float64 { return boolToFloat(q.Pause.Reserve) })},
	{"qserver_queue_enqueue_paused", "1 while enqueues are paused.",
		gauge, "", one(func(q *storage.QueueStats) float64 { return boolToFloat(q.Pause.Enqueue) })},
	{"qserver_queue_failing", "1 while the queue is failing: many recent attempts have failed. It stays 1 during their backoff.",
		gauge, "", one(func(q *storage.QueueStats) float64 { return boolToFloat(q.FailingSince != 0) })},
	{"qserver_queue_failure_ratio", "The failed share of recent attempts, 0 to 1.",
		gauge, "", one(func(q *storage.QueueStats) float64 { return q.FailureRate })},
	{"qserver_queue_retrying_messages", "Delayed messages that wait for another attempt.",
		gauge, "", one(func(q *storage.QueueStats) float64 { return float64(q.Retrying) })},
	{"qserver_queue_held_groups", "Ordered groups that wait for a retry.",
		gauge, "", one(func(q *storage.QueueStats) float64 { return float64(q.HeldGroups) })},
	{"qserver_queue_oldest_held_seconds", "Age of the oldest ready message in a held group, or 0 if there is none.",
		gauge, "", one(func(q *storage.QueueStats) float64 { return q.HeldAge.Seconds() })},
	{"qserver_queue_groups_full", "1 while all ready messages wait behind the limits of their groups.",
		gauge, "", one(func(q *storage.QueueStats) float64 { return boolToFloat(q.GroupsFull) })},
	{"qserver_queue_group_rate_limited", "1 while the queue can deliver nothing until group_rate allows it.",
		gauge, "", one(func(q *storage.QueueStats) float64 { return boolToFloat(q.GroupRateLimited) })},
	{"qserver_queue_enqueued_total", "Messages enqueued. Its rate is the queue's load.",
		counter, "", one(func(q *storage.QueueStats) float64 { return float64(q.TotalItems) })},
	{"qserver_queue_delivered_total", "Deliveries, including redeliveries.",
		counter, "", one(func(q *storage.QueueStats) float64 { return float64(q.Gets) })},
	{"qserver_queue_acked_total", "Messages acked, including handled failures. The backlog grows while this rate is below the enqueue rate.",
		counter, "", one(func(q *storage.QueueStats) float64 { return float64(q.TotalAcked) })},
	{"qserver_queue_handled_failures_total", "Acks that reported a failure. Subtract it from the acks to get successes.",
		counter, "", one(func(q *storage.QueueStats) float64 { return float64(q.TotalHandled) })},
	{"qserver_queue_failed_attempts_total", "Failed attempts, including handled failures, but not requeues, expected releases or worker restarts.",
		counter, "", one(func(q *storage.QueueStats) float64 { return float64(q.FailedAttempts) })},
	{"qserver_queue_returned_total", "Deliveries that ended without an ack.",
		counter, "", one(func(q *storage.QueueStats) float64 { return float64(q.Returned) })},
	{"qserver_queue_died_total", "Messages that became dead letters.",
		counter, "", one(func(q *storage.QueueStats) float64 { return float64(q.Died) })},
}

var messagesByState = []series[storage.QueueStats]{
	{"ready", func(q *storage.QueueStats) float64 { return float64(q.Ready) }},
	{"reserved", func(q *storage.QueueStats) float64 { return float64(q.Reserved) }},
	{"delayed", func(q *storage.QueueStats) float64 { return float64(q.Delayed) }},
	{"dead", func(q *storage.QueueStats) float64 { return float64(q.Dead - q.DeadExpired) }}, // alerts watch it
}

func boolToFloat(value bool) float64 {
	if value {
		return 1
	}
	return 0
}

// table collects the values of the requested queues or job classes, one row each. The text format requires all lines of
// a metric to be adjacent, so nothing can be written until all rows are known.
type table[T any] struct {
	families []family[T]
	rows     []string  // their labels
	values   []float64 // row by row, each in the order of families
}

// escape escapes a label value for Prometheus's text format.
var escape = strings.NewReplacer(`\`, `\\`, "\n", `\n`, `"`, `\"`)

// labelPair formats a Prometheus label with its value escaped, such as queue="mail".
func labelPair(name, text string) string { return name + `="` + escape.Replace(text) + `"` }

// add appends a row for stats. Its labels go to t.rows, and its value for each series to t.values, a flat slice that
// holds one row after another.
func (t *table[T]) add(labels string, stats *T) {
	t.rows = append(t.rows, labels)

	for i := range t.families {
		for _, column := range t.families[i].series {
			t.values = append(t.values, column.read(stats))
		}
	}
}

// rowsAtOnce is how many rows are written before yielding the CPU. They take tens of microseconds.
const rowsAtOnce = 128

// write writes the table in Prometheus's text format. Each metric family has a header, and then a line for every series
// and row:
//
//	# HELP NAME TEXT
//	# TYPE NAME gauge
//	NAME{queue="mail",state="ready"} 3
func (t *table[T]) write(out *bufio.Writer) error {
	if len(t.rows) == 0 {
		return nil
	}

	// The values are stored row by row, with a column for each series, but must be written column by column.
	column := 0
	for i := range t.families {
		metric := &t.families[i]
		metric.writeHeader(out)

		for _, metricSeries := range metric.series {
			prefix, suffix := metric.aroundRowLabels(metricSeries)
			if err := t.writeColumn(out, column, prefix, suffix); err != nil {
				return err
			}
			column++
		}
	}
	return nil
}

// writeHeader writes the family's HELP and TYPE lines.
func (f *family[T]) writeHeader(out *bufio.Writer) {
	kind := "gauge"
	if f.kind == counter {
		kind = "counter"
	}
	fmt.Fprintf(out, "# HELP %s %s\n# TYPE %s %s\n", f.name, f.help, f.name, kind)
}

// aroundRowLabels returns the text before and after a row's labels, in each line of a series. For the line
// `NAME{queue="mail",state="ready"} 3`, these are `NAME{` and `,state="ready"} `.
func (f *family[T]) aroundRowLabels(metricSeries series[T]) (prefix, suffix string) {
	if f.label == "" {
		return f.name + "{", "} "
	}
	return f.name + "{", "," + labelPair(f.label, metricSeries.value) + "} "
}

// writeColumn writes one line per row: prefix, the row's labels, suffix, and its value in the column.
func (t *table[T]) writeColumn(out *bufio.Writer, column int, prefix, suffix string) error {
	columnsPerRow := len(t.values) / len(t.rows)
	for row, labels := range t.rows {
		if row%rowsAtOnce == 0 {
			runtime.Gosched() // clients of the queues come first
		}

		value := t.values[row*columnsPerRow+column]
		line := append(out.AvailableBuffer(), prefix...)
		line = append(line, labels...)
		line = append(line, suffix...)
		line = strconv.AppendFloat(line, value, 'f', -1, 64)
		line = append(line, '\n')
		if _, err := out.Write(line); err != nil {
			return err
		}
	}
	return nil
}

// labelText converts a name to a valid label value. Distinct names must stay distinct, because a duplicate series would
// invalidate the whole response. An invalid UTF-8 byte is written like \xff, and a literal \x therefore as \x5cx.
func labelText(name string) string {
	if utf8.ValidString(name) && !strings.Contains(name, `\x`) {
		return name
	}

	var escaped strings.Builder
	for i, char := range name {
		_, size := utf8.DecodeRuneInString(name[i:])
		invalid := char == utf8.RuneError && size == 1
		if invalid || strings.HasPrefix(name[i:], `\x`) {
			fmt.Fprintf(&escaped, `\x%02x`, name[i])
		} else {
			escaped.WriteRune(char)
		}
	}
	return escaped.String()
}

// filter has regular expressions. A queue is wanted if one of them matches its whole name.
type filter []*regexp.Regexp

const (
	maxExpressionBytes = 1000 // of one regular expression
	maxMatchCost       = 1000 // steps of all expressions, after repetitions such as {100} are written out
)

// matchCost estimates the size of an expression with its repetitions expanded. Matching may take that many steps for
// each byte of a name.
func matchCost(expr *syntax.Regexp) int {
	cost := max(1, len(expr.Rune))
	if expr.Op == syntax.OpCharClass {
		cost = 1 // a class such as [a-z] matches one character; its runes are the bounds of its ranges
	}

	for _, part := range expr.Sub {
		cost += matchCost(part)
	}

	if expr.Op == syntax.OpRepeat {
		cost *= max(1, expr.Min, expr.Max)
	}
	return cost
}

// parseFilter compiles the regular expressions of ?queue=, such as "mail.*", to match whole queue names. They run
// against every queue, so it refuses those that are too long or too costly.
func parseFilter(expressions []string) (filter, error) {
	var compiled filter
	totalCost := 0
	for _, text := range expressions {
		if len(text) > maxExpressionBytes {
			return nil, fmt.Errorf("queue: the regular expression has %d bytes, and at most %d are allowed",
				len(text), maxExpressionBytes)
		}

		// Parse the text before adding ^ and $, so that a syntax error quotes only what the client sent.
		parsed, err := syntax.Parse(text, syntax.Perl)
		if err != nil {
			return nil, fmt.Errorf("queue: %w", err)
		}

		totalCost += matchCost(parsed)
		if totalCost > maxMatchCost {
			return nil, fmt.Errorf("queue: the regular expression takes more than %d steps: "+
				"use fewer repetitions, or select fewer queues", maxMatchCost)
		}

		anchored, err := regexp.Compile(`^(?s:` + text + `)$`)
		if err != nil {
			return nil, fmt.Errorf("queue: %w", err)
		}
		compiled = append(compiled, anchored)
	}

	return compiled, nil
}

// match reports whether any of the filter's expressions matches the queue's name.
func (f filter) match(queue string) bool {
	return slices.ContainsFunc(f, func(expr *regexp.Regexp) bool { return expr.MatchString(queue) })
}
