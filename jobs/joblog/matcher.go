package joblog

import (
	"bytes"
	"slices"
	"strings"

	"qserver/access"
	"qserver/jobs/errorclass"
	"qserver/jobs/jobinfo"
)

// matcher applies a query's permissions and selectors. It is not safe for concurrent use.
type matcher struct {
	Query
	permissions   *access.Permissions
	search        jobinfo.Search
	errorSearches []jobinfo.Search // as given, and as the log would have masked it
	prefilter     prefilter
	class         []byte // as a line spells it
}

// newMatcher prepares query for matching raw lines of the log. These are JSON, so it escapes the job class as they do.
// It fails if the query's permissions are malformed.
func newMatcher(query Query, masker *jobinfo.Masker) (m *matcher, err error) {
	newSearch := func(text string) jobinfo.Search {
		if query.IgnoreCase {
			return jobinfo.NewSearch(text).IgnoringCase()
		}
		return jobinfo.NewSearch(text)
	}

	m = &matcher{
		Query:  query,
		search: newSearch(query.Search),
		class:  appendEscaped(nil, query.Class),
	}

	// Logged errors have their secrets masked, so also search for the masked form.
	m.errorSearches = []jobinfo.Search{newSearch(query.Error)}
	if masked := masker.Text(query.Error); masked != query.Error {
		m.errorSearches = append(m.errorSearches, newSearch(masked))
	}

	m.prefilter = newPrefilter(m.search.Text(), query.IgnoreCase)
	m.permissions, err = access.Parse(query.Permissions)
	return m, err
}

// permits reports whether the user may see the queue of an entry.
func (m *matcher) permits(logLine line) bool { return m.permissions.May(access.See, logLine.queue()) }

// inRange reports whether an entry's time lies in the query's time range.
func (m *matcher) inRange(logLine line) bool {
	unixNanos, _ := logLine.nanos()
	return m.overlaps(unixNanos, unixNanos+1)
}

// matches reports whether the user may see an entry and it satisfies the selectors. It does not check the time range,
// which the caller can do more cheaply.
func (m *matcher) matches(logLine line) bool {
	// Rule out most lines cheaply, without decoding any field.
	if !bytes.Contains(logLine, m.class) || !m.prefilter.passes(logLine) {
		return false
	}

	classMatches := m.Class == "" || logLine.stringField(classKey) == m.Class
	if !classMatches || !m.inScope(logLine) {
		return false
	}

	return m.Search == "" || m.hasText(logLine)
}

// hasText reports whether the search text is an entry's job ID, or occurs in its class, arguments or trace.
func (m *matcher) hasText(logLine line) bool {
	class := logLine.stringField(classKey)
	jobID := logLine.stringField(jobIDKey)
	arguments := logLine.stringField(argumentsKey)
	if m.search.Matches(class, jobID, arguments) {
		return true
	}

	return m.search.In(logLine.stringField(traceKey))
}

// mightMatchUntruncated reports whether an entry that does not match could have done so with the parts that were not
// recorded.
func (m *matcher) mightMatchUntruncated(logLine line) bool {
	selectsByBody := m.Search != "" || m.Class != ""
	if !selectsByBody {
		return false
	}

	// Such an end is found by its job's arrival, which may be before the time range.
	mayLackArrival := m.Since != 0 && isEndWithoutBody(logLine.stringField(outcomeKey))
	if !logLine.truncated() && !mayLackArrival {
		return false
	}

	if m.Class != "" && logLine.stringField(classKey) != m.Class {
		// The job can have the wanted class only if nothing of its body was recorded.
		bodyWasRecorded := logLine.stringField(classKey) != "" || logLine.stringField(argumentsKey) != ""
		if bodyWasRecorded {
			return false
		}
	}

	return m.inScope(logLine)
}

// mightMatchUnmasked reports whether an entry that does not match could have done so before its secrets were masked.
func (m *matcher) mightMatchUnmasked(logLine line) bool {
	searchesText := m.Search != "" || m.Error != ""
	if !searchesText || !bytes.Contains(logLine, []byte(jobinfo.Mask)) {
		return false
	}

	classMatches := m.Class == "" || logLine.stringField(classKey) == m.Class
	if !classMatches || !m.selectsAttempt(logLine) {
		return false
	}

	// Each text that the query asks for must be present, or possibly hidden.
	isMasked := func(key string) bool { return strings.Contains(logLine.stringField(key), jobinfo.Mask) }
	mayHaveText := m.Search == "" || logLine.truncated() || isMasked(argumentsKey) || m.hasText(logLine)
	mayHaveError := m.Error == "" || isMasked(errorKey) || m.hasError(logLine)
	return mayHaveText && mayHaveError
}

// inScope reports whether the user may see an entry, and it satisfies the selectors that do not depend on the job's
// body.
func (m *matcher) inScope(logLine line) bool {
	if !m.selectsAttempt(logLine) {
		return false
	}

	return m.Error == "" || m.hasError(logLine)
}

// selectsAttempt reports whether the user may see an entry, and it has the query's message ID, outcome and queue. A
// selector that is not set matches every entry.
func (m *matcher) selectsAttempt(logLine line) bool {
	if m.ID != 0 {
		if id, _ := logLine.ids(); id != m.ID {
			return false
		}
	}
	if len(m.Outcomes) > 0 && !slices.Contains(m.Outcomes, logLine.stringField(outcomeKey)) {
		return false
	}
	if len(m.Queue) > 0 && logLine.queue() != string(m.Queue) {
		return false
	}

	return m.permits(logLine)
}

// hasError reports whether an entry's error contains the text that the query asks for: m.Error, compiled as
// m.errorSearches. It also tries the normalized form by which listings group errors. A query copied from a listing may
// start with the job class, as in "[MailJob] timeout".
func (m *matcher) hasError(logLine line) bool {
	logged := logLine.stringField(errorKey)
	if logged == "" {
		return false
	}
	if len(logged) >= maxText && strings.HasPrefix(m.Error, logged) { // the log has only its start
		return true
	}

	prefix := ""
	if strings.HasPrefix(m.Error, "[") {
		prefix = "[" + logLine.stringField(classKey) + "] "
	}

	// Normalizing replaces the password@host of a URL as if it were a mail address. A masked password would not be
	// recognized, so put a dummy in its place.
	withDummyPassword := strings.ReplaceAll(logged, jobinfo.Mask+"@", "x@")
	normalized, _ := errorclass.Of([]byte(withDummyPassword))

	return slices.ContainsFunc(m.errorSearches, func(errorSearch jobinfo.Search) bool {
		return errorSearch.In(prefix+logged) || errorSearch.In(prefix+string(normalized))
	})
}
