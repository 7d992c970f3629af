package joblog

import (
	"bytes"
	"slices"
	"strings"

	"qserver/access"
	"qserver/internal/jobinfo"
	"qserver/storage/queue"
)

// matcher applies a query's permissions and selectors. It is not safe for concurrent use.
type matcher struct {
	Query
	permissions   *access.Rights
	search        jobinfo.Search
	errorSearches []jobinfo.Search // as given, and as the log would have masked it
	prefilter     prefilter
	class         []byte // as a line spells it
}

// newMatcher prepares q for matching raw lines of the log. These are JSON, so it escapes the job class as they do. It
// fails if the query's permissions are malformed.
func newMatcher(q Query, masker *jobinfo.Masker) (m *matcher, err error) {
	newSearch := func(text string) jobinfo.Search {
		if q.IgnoreCase {
			return jobinfo.NewSearch(text).IgnoringCase()
		}
		return jobinfo.NewSearch(text)
	}
	m = &matcher{Query: q, search: newSearch(q.Search), class: appendEscaped(nil, q.Class)}

	// Logged errors have their secrets masked, so also search for the masked form.
	m.errorSearches = []jobinfo.Search{newSearch(q.Error)}
	if masked := masker.Text(q.Error); masked != q.Error {
		m.errorSearches = append(m.errorSearches, newSearch(masked))
	}

	m.prefilter = newPrefilter(m.search.Text(), q.IgnoreCase)
	m.permissions, err = access.Parse(q.Rights)
	return m, err
}

func (m *matcher) permits(l line) bool { return m.permissions.May(access.See, l.queue()) }

func (m *matcher) inRange(l line) bool {
	ns, _ := l.nanos()
	return m.overlaps(ns, ns+1)
}

// matches reports whether the user may see an entry and it satisfies the selectors. It does not check the time range,
// which the caller can do more cheaply.
func (m *matcher) matches(l line) bool {
	if !bytes.Contains(l, m.class) || !m.prefilter.passes(l) {
		return false
	}
	return (m.Class == "" || l.text(classKey) == m.Class) && m.inScope(l) && (m.Search == "" || m.hasText(l))
}

func (m *matcher) hasText(l line) bool {
	return m.search.Matches(l.text(classKey), l.text(jobIDKey), l.text(argumentsKey)) || m.search.In(l.text(traceKey))
}

// mightMatchUntruncated reports whether an entry that does not match could have done so with the parts that were not
// recorded.
func (m *matcher) mightMatchUntruncated(l line) bool {
	if (m.Search == "" && m.Class == "") || !l.truncated() {
		return false
	}
	return (m.Class == "" || l.text(classKey) == m.Class || l.text(classKey)+l.text(argumentsKey) == "") && m.inScope(l)
}

// mightMatchUnmasked reports whether an entry that does not match could have done so before its secrets were masked.
func (m *matcher) mightMatchUnmasked(l line) bool {
	searchesText := m.Search != "" || m.Error != ""
	if !searchesText || !bytes.Contains(l, []byte(jobinfo.Mask)) {
		return false
	}
	if (m.Class != "" && l.text(classKey) != m.Class) || !m.selectsAttempt(l) {
		return false
	}

	mayHaveText := m.Search == "" || l.truncated() || strings.Contains(l.text(argumentsKey), jobinfo.Mask) || m.hasText(l)
	mayHaveError := m.Error == "" || strings.Contains(l.text(errorKey), jobinfo.Mask) || m.hasError(l)
	return mayHaveText && mayHaveError
}

// inScope applies the selectors that do not depend on the job's body.
func (m *matcher) inScope(l line) bool {
	return m.selectsAttempt(l) && (m.Error == "" || m.hasError(l))
}

// selectsAttempt applies the permissions, and the selectors for the message ID, outcome and queue.
func (m *matcher) selectsAttempt(l line) bool {
	if m.ID != 0 {
		if id, _ := l.ids(); id != m.ID {
			return false
		}
	}
	if len(m.Outcomes) > 0 && !slices.Contains(m.Outcomes, l.text(outcomeKey)) {
		return false
	}
	return (len(m.Queue) == 0 || l.queue() == string(m.Queue)) && m.permits(l)
}

// hasError reports whether an entry's error contains the text that the query asks for: m.Error, compiled as
// m.errorSearches. It also tries the normalized form by which listings group errors. A query copied from a listing may
// start with the job class, as in "[MailJob] timeout".
func (m *matcher) hasError(l line) bool {
	logged := l.text(errorKey)
	if logged == "" {
		return false
	}
	if len(logged) >= maxText && strings.HasPrefix(m.Error, logged) { // the log has only its start
		return true
	}
	prefix := ""
	if strings.HasPrefix(m.Error, "[") {
		prefix = "[" + l.text(classKey) + "] "
	}

	// Normalizing replaces the password@host of a URL as if it were a mail address. A masked password would not be
	// recognized, so put a dummy in its place.
	withDummyPassword := strings.ReplaceAll(logged, jobinfo.Mask+"@", "x@")
	normalized, _ := queue.GroupOf([]byte(withDummyPassword))
	return slices.ContainsFunc(m.errorSearches, func(s jobinfo.Search) bool {
		return s.In(prefix+logged) || s.In(prefix+string(normalized))
	})
}
