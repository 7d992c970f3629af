package jobinfo

import (
	"cmp"
	"strings"
)

// Summary is what the job log keeps of a job.
type Summary struct {
	Framework, Class, ID string
	Arguments            string // on one line, with secrets masked
	Truncated            bool   // arguments are shortened or missing
}

// detail limits the bytes of each text and the elements of each list or object.
type detail struct{ text, elements int }

// shortText is enough for an ID, a name or a mail address.
const shortText = 100

// detailLevels are tried in order until the arguments fit, so long values make way for short ones.
var detailLevels = []detail{{maxValue, 1000}, {shortText, 1000}, {shortText, 50}, {shortText, 10}}

// Summarize describes the job in the first MaxInput bytes of a body for the job log: its class, its ID and one line of
// arguments, with secrets masked. ok is false if the body is not a known framework's job. A nil m masks the default
// names.
func (m *Masker) Summarize(body []byte) (s Summary, ok bool) {
	job := parse(body[:min(len(body), MaxInput)])
	if job == nil {
		return s, false
	}

	// Omit the arguments if they cannot be read, or must not outlive the job.
	s = Summary{Framework: job.framework, Class: printableName(job.class), ID: printableName(job.id)}
	if job.encrypted || (job.private && len(job.arguments) > 0) {
		s.Truncated = true
		return s, true
	}

	// Positional arguments are written without names, so mark the secret ones now, by their parameters' names.
	m = cmp.Or(m, defaultMasker)
	for _, f := range job.parameters {
		if !f.value.secret {
			f.value.secret = m.mustMaskByName(f)
		}
	}

	// Write the arguments with less and less detail until they fit.
	for _, level := range detailLevels {
		l := lineWriter{limit: maxOutput, masker: m, detail: level}
		l.Grow(min(len(body)/4, maxOutput))
		l.writeArguments(job.arguments)
		s.Arguments = l.String()
		s.Truncated = job.incomplete || l.shortened || l.full

		// If even the longest escape sequence would still fit, the limit has not cut the line off.
		if l.Len() < maxOutput-len(`\U00000000`) {
			break
		}
	}
	return s, true
}

// SummarizePlain returns about limit bytes of a body that is not a framework's job, with secrets masked.
func (m *Masker) SummarizePlain(body []byte, limit int) string {
	if len(body) <= limit {
		return m.Text(string(body))
	}
	text := string(body[:limit])
	if body[0] == '{' || body[0] == '[' {
		text = shortenJSON(string(body[:min(len(body), MaxInput)]), limit)
	}
	return strings.TrimSuffix(m.Text(text+ellipsis), ellipsis) // the ellipsis tells Text that a URL may be incomplete
}

// shortenJSON abbreviates JSON text to at most limit bytes, for display. It cuts long strings and long inner lists
// short with an ellipsis, to leave room for the fields after them. The result need not be valid JSON.
func shortenJSON(text string, limit int) string {
	out := make([]byte, 0, limit+2*shortText)
	var openBrackets []int // offsets in out
	for text != "" && len(out) < limit {
		c := text[0]
		text = text[1:]
		out = append(out, c)
		switch c {
		case '"':
			end := closingQuote(text, c)
			out = append(out, shorten(text[:end], shortText)...)
			out = append(out, c)
			text = text[min(end+1, len(text)):]
		case '[', '{':
			openBrackets = append(openBrackets, len(out)-1)
		case ']', '}':
			openBrackets = openBrackets[:max(0, len(openBrackets)-1)]
		case ',':
			// Skip the rest of an inner list once it has taken half of the limit.
			if len(openBrackets) < 2 {
				continue
			}
			innermost := openBrackets[len(openBrackets)-1]
			isLongList := out[innermost] == '[' && len(out)-innermost > limit/2
			if isLongList {
				out = append(out, ellipsis...)
				text = text[closingBracket(text):]
			}
		}
	}
	return string(out[:min(len(out), limit)])
}
