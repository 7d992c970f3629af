package api

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"time"

	"qserver/admin/history"
	"qserver/admin/routes"
	"qserver/internal/apitypes"
	"qserver/internal/histogram"
	"qserver/internal/httpjson"
)

// historyJSON holds the time series and marks of a chart.
type historyJSON struct {
	FromMS int64                 `json:"from_ms"`
	StepMS int64                 `json:"step_ms"`
	Series map[string][]*float64 `json:"series"` // null: not known
	Marks  []apitypes.Mark       `json:"marks"`
}

func markToJSON(mark history.Mark) apitypes.Mark {
	return apitypes.Mark{AtMS: unixMilliOrZero(mark.At), Text: mark.Text, By: mark.By}
}

var errNoHistory = errors.New("this server records no history")

// showHistory responds with the chart data of the last hour, day or week, for the queue in the path or for all queues
// together.
func showHistory(r *request) error {
	if r.handler.History == nil {
		return errNoHistory
	}

	timeRange, err := parseHistoryRange(r.URL.Query().Get("range"))
	if err != nil {
		return err
	}
	series, err := r.historySeries(timeRange)
	if err != nil {
		return err
	}

	response := historyJSON{
		FromMS: unixMilliOrZero(series.From),
		StepMS: series.Step.Milliseconds(),
		Series: nullableSeries(series),
		Marks:  r.handler.marksSince(series.From),
	}

	httpjson.Write(r.w, http.StatusOK, response)
	return nil
}

// parseHistoryRange parses the parameter range, whose default is an hour.
func parseHistoryRange(name string) (history.Range, error) {
	switch name {
	case "", "hour":
		return history.Hour, nil
	case "day":
		return history.Day, nil
	case "week":
		return history.Week, nil
	}
	return 0, badRequest{fmt.Errorf("range is %q; it can be hour, day or week", name)}
}

// historySeries returns the series of the queue in the path, or the totals if the path names none.
func (r *request) historySeries(timeRange history.Range) (history.Series, error) {
	if r.URL.Path == routes.APIPrefix+"/history" {
		if err := r.checkSeesAll(); err != nil {
			return history.Series{}, err
		}
		return r.handler.History.TotalSeries(timeRange), nil
	}

	if err := r.checkQueueExists(); err != nil {
		return history.Series{}, err
	}
	return r.handler.History.Series(r.scope.Name, timeRange), nil
}

// nullableSeries replaces the unknown values, which are NaN, with nil. JSON has no NaN.
func nullableSeries(series history.Series) map[string][]*float64 {
	result := make(map[string][]*float64)
	for name, values := range series.Values {
		points := make([]*float64, len(values))
		for i, value := range values {
			if !math.IsNaN(value) {
				points[i] = &values[i]
			}
		}
		result[name] = points
	}

	return result
}

// marksSince returns the annotations for a chart that begins at start, newest first. They are the marks that users have
// added, such as deploys, and the servers' events, such as elections.
func (h *Handler) marksSince(start time.Time) []apitypes.Mark {
	marks := []apitypes.Mark{}
	for _, mark := range h.History.Marks() {
		if !mark.At.Before(start) {
			marks = append(marks, markToJSON(mark))
		}
	}

	for _, event := range h.History.Events() {
		if !event.At.Before(start) {
			marks = append(marks, apitypes.Mark{
				AtMS:   unixMilliOrZero(event.At),
				Text:   string(event.Kind) + " " + event.Server,
				Kind:   string(event.Kind),
				Server: event.Server,
			})
		}
	}

	slices.SortStableFunc(marks, func(a, b apitypes.Mark) int { return cmp.Compare(b.AtMS, a.AtMS) })
	return marks
}

// listMarks responds with the notes that users have added to the charts, such as deploys.
func listMarks(r *request) error {
	marks := []apitypes.Mark{}
	if r.handler.History != nil {
		for _, mark := range r.handler.History.Marks() {
			marks = append(marks, markToJSON(mark))
		}
	}

	httpjson.Write(r.w, http.StatusOK, map[string]any{"marks": marks})
	return nil
}

// addMark adds a note, such as a deploy, to the charts at the current time, and responds with it.
func addMark(r *request) error {
	var body apitypes.MarkRequest
	if err := r.readJSON(maxBodyBytes, &body); err != nil {
		return err
	}
	if r.handler.History == nil {
		return errNoHistory
	}

	r.auditEntry.Text = body.Text
	mark, err := r.handler.History.Mark(body.Text, r.user.Name)
	if err != nil {
		return badRequest{err}
	}

	response := markToJSON(mark)
	r.store.Classes().Mark(response) // the statistics of job classes keep marks too

	httpjson.Write(r.w, http.StatusOK, response)
	return nil
}

// timesJSON holds latency histograms. See schemas/Times in openapi.yaml.
type timesJSON struct {
	Bounds []float64     `json:"bounds_ms"`
	Wait   histogramJSON `json:"wait"`
	Work   histogramJSON `json:"work"`
}

type histogramJSON struct {
	Counts []uint32 `json:"counts"`
	P50    float64  `json:"p50_ms"`
	P99    float64  `json:"p99_ms"`
}

func histogramToJSON(counts *histogram.Counts[uint32]) histogramJSON {
	return histogramJSON{
		Counts: counts.Buckets[:],
		P50:    fractionalMillis(counts.Quantile(0.5)),
		P99:    fractionalMillis(counts.Quantile(0.99)),
	}
}

// showTimes responds with histograms of how long a queue's messages waited for a worker, and how long they then ran.
func showTimes(r *request) error {
	if err := r.checkQueueExists(); err != nil {
		return err
	}

	times, _ := r.store.QueueTimes([]byte(r.scope.Name))
	response := timesJSON{Wait: histogramToJSON(&times.Wait), Work: histogramToJSON(&times.Work)}
	for _, bound := range histogram.Bounds {
		response.Bounds = append(response.Bounds, fractionalMillis(bound))
	}

	httpjson.Write(r.w, http.StatusOK, response)
	return nil
}
