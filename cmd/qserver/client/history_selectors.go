package client

import (
	"net/url"
	"slices"
	"strings"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
	"qserver/jobs/jobinfo"
	"qserver/jobs/joblog"
)

// attemptSelectors are the flags with which history selects attempts.
type attemptSelectors struct {
	job          bulkRequest
	outcomes     []string
	since, until *string
	rangeText    string // " since TIME until TIME", or the part that was given; set by query
}

// registerFlags defines the flags that select attempts from the job log.
func (s *attemptSelectors) registerFlags(flags *cli.Flags) {
	s.job.registerJobFlags(flags)
	flags.Func("id", "ID", "", "only this message", messageIDsFlag(&s.job.IDs))

	flags.Func("error", "TEXT", "",
		"only attempts whose error or error class has TEXT as whole words; -ignore-case applies to it too",
		listedNameFlag(&s.job.Filter.Error))

	flags.Func("since", "TIME", "",
		"only attempts that ended at or after this local time, such as 14:00, 2pm, 'yesterday 14:00' or "+
			"'2026-01-02 14:00'; or this long ago, such as 2h", listedTextFlag(&s.since))
	flags.Func("until", "TIME", "", "only attempts that ended before this time", listedTextFlag(&s.until))

	flags.Func("outcome", "NAME,…", "",
		"only attempts with one of these outcomes: succeeded, failed, handled, dead, skipped, released, "+
			"abandoned, unconfirmed or removed; or these events: enqueued, duplicate, expired, canceled, replaced, "+
			"purged, deleted, moved or buried", func(text string) error {
			outcomes, err := joblog.ParseOutcomes(text)
			s.outcomes = append(s.outcomes, outcomes...)
			return err
		})
}

// query validates the flags of qserver history, and converts them to the URL parameters of a job log search. A relative
// time, as in -since 2h, becomes absolute, so that all pages cover the same range. query also describes that range in
// s.rangeText.
func (s *attemptSelectors) query(now time.Time) (url.Values, error) {
	if len(s.job.IDs) > 1 {
		return nil, cli.UsageError("history: -id takes the ID of one message (qserver history -help)")
	}
	if s.job.Filter.IgnoreCase && !s.searchesText() {
		return nil, cli.UsageError(
			"history: -ignore-case applies only to -search and -error: add one of them, or omit it")
	}

	query := s.job.query()
	if len(s.outcomes) > 0 {
		query.Set("outcome", strings.Join(s.outcomes, ","))
	}

	if err := s.applyTimeRange(query, now); err != nil {
		return nil, err
	}
	return query, nil
}

// applyTimeRange adds -since and -until to query as absolute times, and describes them in s.rangeText.
func (s *attemptSelectors) applyTimeRange(query url.Values, now time.Time) (err error) {
	var since time.Time
	if s.since != nil {
		var noStart time.Time
		since, err = parseRangeTime(*s.since, now, noStart)
		if err != nil {
			return cli.UsageError("history: -since %q: %v", *s.since, err)
		}

		s.rangeText = " since " + since.Local().Format(time.DateTime)
		query.Set("since", since.UTC().Format(time.RFC3339Nano))
	}

	if s.until != nil {
		until, err := parseRangeTime(*s.until, now, since)
		if err != nil {
			return cli.UsageError("history: -until %q: %v", *s.until, err)
		}
		if !since.Before(until) {
			return cli.UsageError("history: the range %s is empty; -since must be earlier than -until",
				periodText(since, until))
		}

		s.rangeText += " until " + until.Local().Format(time.DateTime)
		query.Set("until", until.UTC().Format(time.RFC3339Nano))
	}
	return nil
}

// searchesText reports whether -search or -error was given.
func (s *attemptSelectors) searchesText() bool {
	return s.job.Filter.Search != nil || s.job.Filter.Error != nil
}

// maskNote returns a line of warning if the masking of secrets may have affected what -error found, and otherwise "".
func (s *attemptSelectors) maskNote(jobs []apitypes.LoggedJob) string {
	isMasked := func(attempt apitypes.Attempt) bool { return strings.Contains(attempt.Error, jobinfo.Mask) }
	hasMaskedError := func(job apitypes.LoggedJob) bool { return slices.ContainsFunc(job.Attempts, isMasked) }

	switch {
	case s.job.Filter.Error == nil:
		return ""
	case len(jobs) == 0:
		return "the log masks secrets: if the error has one, pass only the words before it to -error\n"
	case slices.ContainsFunc(jobs, hasMaskedError):
		return "-error cannot compare secrets: " + jobinfo.Mask + " matches any value\n"
	}
	return ""
}

// advice returns the hints that follow the output of qserver history, on how to find jobs that its flags may have
// excluded. found indicates whether the search has found any job.
func (s *attemptSelectors) advice(found bool) string {
	var hints strings.Builder
	onlyFailed := len(s.outcomes) == 1 && s.outcomes[0] == apitypes.OutcomeFailed
	if onlyFailed {
		hints.WriteString("for all failures, including dead letters and those that a framework handled, " +
			"pass -outcome failed,handled,dead,abandoned\n")
	}

	if !found {
		hints.WriteString(s.noMatchAdvice())
	} else if s.hasTimeRange() {
		hints.WriteString("for a job's attempts outside of the time range, pass only -id ID\n")
	}
	return hints.String()
}

// noMatchAdvice returns the hints on how to widen a search that has found no job.
func (s *attemptSelectors) noMatchAdvice() string {
	var hints strings.Builder
	if s.searchesText() {
		hints.WriteString("only whole words match: " +
			"try a complete word, such as SendInvoiceJob for SendInvoice, or fewer words\n")
		if !s.job.Filter.IgnoreCase {
			hints.WriteString("to match both upper and lower case, pass -ignore-case\n")
		}
	}

	if s.job.Filter.Class != nil {
		hints.WriteString("-class takes the exact name, as qserver classes lists it\n")
	}
	if s.hasTimeRange() || len(s.outcomes) > 0 {
		hints.WriteString("to widen the search, omit -since, -until or -outcome\n")
	}

	hints.WriteString("for jobs that are still waiting or running, use qserver peek QUEUE -state all\n")
	return hints.String()
}

// hasTimeRange reports whether -since or -until was given.
func (s *attemptSelectors) hasTimeRange() bool {
	return s.since != nil || s.until != nil
}
