package jobinfo

import "strings"

// Summary is what the job log keeps of a job.
type Summary struct {
	Framework, Class, ID string
	Arguments            string // on one line, with secrets masked
	Truncated            bool   // arguments are shortened or missing
}

// detail limits the bytes of each text and the elements of each list or object.
type detail struct{ maxTextLen, maxElements int }

// shortTextLen is enough for an ID, a name or a mail address.
const shortTextLen = 100

// detailLevels are tried in order until the arguments fit, so long values make way for short ones.
var detailLevels = []detail{{maxValue, 1000}, {shortTextLen, 1000}, {shortTextLen, 50}, {shortTextLen, 10}}

// Summarize describes the job in the first MaxInput bytes of a body for the job log: its class, its ID and one line of
// arguments, with secrets masked. ok is false if the body is not a known framework's job. A nil m masks the default
// names.
func (m *Masker) Summarize(body []byte) (summary Summary, ok bool) {
	job := parse(body[:min(len(body), MaxInput)])
	if job == nil {
		return summary, false
	}

	// Omit the arguments if they cannot be read, or must not outlive the job.
	summary = Summary{Framework: job.framework, Class: printableName(job.class), ID: printableName(job.id)}
	mustOmitArguments := job.omitArgumentsFromLog && len(job.arguments) > 0
	if job.encrypted || mustOmitArguments {
		summary.Truncated = true
		return summary, true
	}

	if m == nil {
		m = defaultMasker
	}
	m.markSecretParameters(job)

	arguments, shortened := m.fitArguments(job, len(body))
	summary.Arguments = arguments
	summary.Truncated = job.truncated || shortened
	return summary, true
}

// markSecretParameters marks the positional arguments whose names are secret, since they are written without names.
func (m *Masker) markSecretParameters(job *parsedJob) {
	for _, parameter := range job.parameters {
		if !parameter.value.secret {
			parameter.value.secret = m.mustMaskByName(parameter)
		}
	}
}

// fitArguments writes a job's masked arguments with less and less detail, until they fit in maxOutput bytes.
func (m *Masker) fitArguments(job *parsedJob, bodySize int) (line string, shortened bool) {
	for _, level := range detailLevels {
		writer := lineWriter{limit: maxOutput, masker: m, detail: level}
		writer.Grow(min(bodySize/4, maxOutput))
		writer.writeArguments(job.arguments)
		line = writer.String()
		shortened = writer.shortened || writer.full

		// If even the longest escape sequence would still fit, the limit has not cut the line off.
		if writer.Len() < maxOutput-len(`\U00000000`) {
			break
		}
	}

	return line, shortened
}

// SummarizePlain returns about limit bytes of a body that is not a framework's job, with secrets masked.
func (m *Masker) SummarizePlain(body []byte, limit int) string {
	if len(body) <= limit {
		return m.Text(string(body))
	}

	text := string(body[:limit])
	looksLikeJSON := body[0] == '{' || body[0] == '['
	if looksLikeJSON {
		input := body[:min(len(body), MaxInput)]
		text = shortenJSON(string(input), limit)
	}

	masked := m.Text(text + ellipsis) // the ellipsis tells Text that a URL may be incomplete
	return strings.TrimSuffix(masked, ellipsis)
}

// shortenJSON abbreviates JSON text to at most limit bytes, for display. It cuts long strings and long inner lists
// short with an ellipsis, to leave room for the fields after them. The result need not be valid JSON.
func shortenJSON(text string, limit int) string {
	out := make([]byte, 0, limit+2*shortTextLen)
	var openBrackets []int // offsets in out

	for text != "" && len(out) < limit {
		char := text[0]
		text = text[1:]
		out = append(out, char)

		switch char {
		case '"':
			end := closingQuote(text, char)
			out = append(out, shorten(text[:end], shortTextLen)...)
			out = append(out, char)
			text = text[min(end+1, len(text)):]
		case '[', '{':
			openBrackets = append(openBrackets, len(out)-1)
		case ']', '}':
			openBrackets = openBrackets[:max(0, len(openBrackets)-1)]
		case ',':
			if endsInLongInnerList(out, openBrackets, limit/2) {
				out = append(out, ellipsis...)
				text = text[closingBracket(text):] // skip the rest of the list
			}
		}
	}

	return string(out[:min(len(out), limit)])
}

// endsInLongInnerList reports whether the last open bracket in out begins a nested list of more than maxBytes.
func endsInLongInnerList(out []byte, openBrackets []int, maxBytes int) bool {
	if len(openBrackets) < 2 {
		return false
	}

	innermost := openBrackets[len(openBrackets)-1]
	return out[innermost] == '[' && len(out)-innermost > maxBytes
}
