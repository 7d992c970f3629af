// Command charts draws the charts of bench/RESULTS.md from its tables. Run it in the repository's root:
//
//	go run ./bench/charts
package main

import (
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"

	"github.com/go-analyze/charts"
)

func main() {
	log.SetFlags(0)
	results, err := os.ReadFile("bench/RESULTS.md")
	if err != nil {
		log.Fatal(err)
	}

	for file, buildChart := range pictures {
		barChart, err := buildChart(string(results))
		if err != nil {
			log.Fatalf("%s: %v", file, err)
		}

		svg, err := barChart.draw(charts.ChartOutputSVG)
		if err != nil {
			log.Fatalf("%s: %v", file, err)
		}

		if err := os.WriteFile(filepath.Join("bench/charts", file), svg, 0o644); err != nil {
			log.Fatal(err)
		}
	}
}

var pictures = map[string]func(results string) (*chart, error){"throughput.svg": throughput, "memory.svg": memory}

// A chart has one bar for each series in each category.
type chart struct {
	title      string
	format     string // of a bar's label
	categories []string
	series     []string
	values     [][]float64 // by series and category
}

var throughputSeries = []struct {
	server, label string
	optional      bool // drawn only if the table has it
}{
	{server: "qserver/enqueue", label: "qserver, default"},
	{server: "redis/always", label: "Redis with fsync"},
	{server: "valkey/always", label: "Valkey with fsync", optional: true},
	{server: "rabbitmq/quorum", label: "RabbitMQ quorum", optional: true},
	{server: "qserver/always", label: "qserver -sync always"},
}

// throughput builds the chart of operations per second from the section "scale" of results, the text of RESULTS.md.
// Each workload, a column of that table, becomes a group with one bar per server.
func throughput(results string) (*chart, error) {
	rates, err := firstTable(results, "scale")
	if err != nil {
		return nil, err
	}

	barChart := &chart{
		title:      "Thousand operations per second (higher is better)",
		format:     "%.1f",
		categories: rates.columns[1:],
	}

	for _, series := range throughputSeries {
		var cells []string
		for _, column := range barChart.categories {
			cells = append(cells, rates.cells(series.server, column)...)
		}
		if series.optional && len(cells) == 0 {
			continue
		}

		barChart.series = append(barChart.series, series.label)
		if err := barChart.add(series.server, cells, 1000); err != nil {
			return nil, err
		}
	}
	return barChart, nil
}

// memory builds the chart of qserver's and Redis's peak memory from the section "memory" of results, the text of
// RESULTS.md.
func memory(results string) (*chart, error) {
	usage, err := firstTable(results, "memory")
	if err != nil {
		return nil, err
	}

	barChart := &chart{
		title:      "Peak memory in MiB, by waiting messages (lower is better)",
		format:     "%.0f",
		categories: usage.cells("qserver/enqueue", "messages"),
		series:     []string{"qserver", "Redis"},
	}

	const mib = 1 << 20
	for _, server := range []string{"qserver/enqueue", "redis/always, list"} {
		if err := barChart.add(server, usage.cells(server, "memory"), mib); err != nil {
			return nil, err
		}
	}
	return barChart, nil
}

// add parses a server's table cells, one per category, and appends them as the next series, each divided by unit.
func (c *chart) add(server string, cells []string, unit float64) error {
	if len(cells) == 0 || len(cells) != len(c.categories) {
		return fmt.Errorf("%s has %d results for %d categories", server, len(cells), len(c.categories))
	}

	var values []float64
	for _, cell := range cells {
		value, err := parseCell(cell)
		if err != nil {
			return fmt.Errorf("%s: %w", server, err)
		}
		values = append(values, value/unit)
	}

	c.values = append(c.values, values)
	return nil
}

// label formats the number that is printed on a bar.
func (c *chart) label(value float64) string { return fmt.Sprintf(c.format, value) }

// draw renders the bar chart as an image in the given format, such as SVG.
func (c *chart) draw(format string) ([]byte, error) {
	options := charts.NewBarChartOptionWithData(c.values)
	options.Title.Text = c.title
	options.Legend = charts.LegendOption{
		SeriesNames: c.series,
		Offset:      charts.OffsetStr{Left: charts.PositionLeft, Top: "32"},
	}
	options.CategoryAxis = charts.CategoryAxisOption{
		Labels:     c.categories,
		LabelCount: len(c.categories), // or wide labels are dropped
	}

	// Hide the value axis and label each bar instead, with some room above the tallest.
	tallest := slices.Max(slices.Concat(c.values...))
	options.ValueAxis = []charts.ValueAxisOption{{Show: new(false), Min: new(0.0), Max: new(1.1 * tallest)}}
	for i := range options.SeriesList {
		options.SeriesList[i].Label = charts.SeriesLabel{Show: new(true), ValueFormatter: c.label}
	}

	painter := charts.NewPainter(charts.PainterOptions{OutputFormat: format, Width: 1000, Height: 360})
	if err := painter.BarChart(options); err != nil {
		return nil, err
	}
	return painter.Bytes()
}
