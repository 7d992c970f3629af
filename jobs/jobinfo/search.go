package jobinfo

import (
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"qserver/internal/apitypes"
)

// Arguments returns a job's arguments on one line, as listings display them after its class.
func Arguments(job *apitypes.Job) string {
	var line strings.Builder
	for i, argument := range job.Arguments {
		if i > 0 {
			line.WriteString(", ")
		}
		if argument.Name != "" {
			line.WriteString(argument.Name)
			line.WriteString(": ")
		}
		line.WriteString(argument.Value)
	}

	return line.String()
}

// Search finds a text by whole words: 4711 occurs in "User/4711", but not in 47110, 0.4711 or a UUID. A date or time
// is one word too, and a mail address matches only as a whole. Case matters by default, but escapes such as \' and \u5c71 do not.
//
// It matches values, not their encoding: 18 does not occur in s:18:"…", nor nlee in "\nlee". Listings display such encodings,
// however, so a text that has some itself, such as i:18; or \nlee, is also compared with what they display.
type Search struct {
	query             string
	pattern           string // query, normalized
	borders           []int  // for each length of a prefix of pattern, the longest shorter prefix that is also its suffix
	mayEndInsideWord  bool   // it was copied from a shortened display, so it may end inside a word
	ignoreCase        bool
	hasMailAddress    bool // it contains an @
	hasUnprintable    bool // it contains what listings display for an unprintable character or an invalid byte
	queryLooksEncoded bool // hasUnprintable is set, or it contains encodingSyntax
	hasNeutralSyntax  bool // it contains neutralSyntax
	phraseOnly        bool // it is not taken for a match row

	row        *Search // the text as a match row, if it has another separator: see withRow
	valueWord  string  // a normalized word of that row's value, or ""
	valueFolds bool    // valueWord has letters whose case is ignored
}

// encodingSyntax matches a backslash, and the punctuation of serialized PHP.
var encodingSyntax = regexp.MustCompile(`\\|[\d"N];|\d:["{]|\b[abdisrCEOR]:[-\d]`)

// NewSearch returns a search for text, without surrounding space or ellipses. An empty text matches nothing.
func NewSearch(text string) Search {
	text, endsWithEllipsis := strings.CutSuffix(strings.TrimSpace(text), ellipsis)
	text = strings.TrimPrefix(text, ellipsis)

	search := Search{query: text, mayEndInsideWord: endsWithEllipsis, hasMailAddress: strings.Contains(text, "@")}

	// The text may be copied from a listing. Note the signs of that, which make the search try displayed forms too: the
	// placeholder ·, an encoding such as \n or i:18;, and non-Python syntax such as {cc: null}.
	search.hasUnprintable = strings.ContainsRune(text, unprintable) || strings.ContainsRune(text, utf8.RuneError)
	search.queryLooksEncoded = search.hasUnprintable || encodingSyntax.MatchString(text)
	search.hasNeutralSyntax = neutralSyntax().MatchString(text)
	return search.compile()
}

// IgnoringCase returns a search that compares both sides after strings.ToLower. Its Text is in lower case.
func (s Search) IgnoringCase() Search {
	s.ignoreCase = true
	return s.compile()
}

// compile returns s with its normalized pattern and the Knuth-Morris-Pratt table for it.
func (s Search) compile() Search {
	s.pattern = s.normalize(s.query)
	if s.hasUnprintable {
		s.pattern = strings.Map(PreviewRune, s.pattern)
	}

	s.borders = make([]int, len(s.pattern)+1)
	for i := 1; i < len(s.pattern); i++ {
		s.borders[i+1] = s.advance(s.borders[i], s.pattern[i])
	}
	return s.withRow()
}

// normalize returns text in the form that the search compares: unescaped, and in lower case if it ignores case.
func (s Search) normalize(text string) string {
	text = unescape(text)
	if s.ignoreCase {
		return strings.ToLower(text)
	}
	return text
}

// Text returns the text whose words every match contains, once its escapes are decoded, as the ID or in "CLASS ARGUMENTS".
// A Celery task may spell null, true and false as Python does.
func (s Search) Text() string { return s.pattern }

// Matches reports whether the text is the job's ID, or occurs in the line of its class and displayed arguments. Without a class,
// the arguments are a plain body.
func (s Search) Matches(class, id, arguments string) bool {
	if s.isID(id) || (s.row != nil && s.row.Matches(class, id, arguments)) {
		return true
	}
	if class == "" {
		return s.In(arguments) || s.findRow([]byte(arguments)).Matched
	}

	const isFormattedJob = true
	if s.findInText(class+" "+arguments, isFormattedJob).ok() {
		return true
	}

	// Celery's arguments are in Python's syntax, {'cc': None}. For a query such as {cc: null}, rewrite them and retry.
	mayBeCelery := strings.Contains(arguments, "args: ")
	if !s.hasNeutralSyntax || !mayBeCelery {
		return false
	}

	rewritten := class + " " + inNeutralSyntax(arguments)
	return s.findInText(rewritten, isFormattedJob).ok()
}

// isID reports whether the search text equals a job's ID. An empty ID matches nothing.
func (s Search) isID(id string) bool { return id != "" && s.pattern == s.normalize(id) }

// In reports whether the text occurs in line, which may be or contain JSON or serialized PHP.
func (s Search) In(line string) bool {
	const isFormattedJob = false
	return s.findInText(line, isFormattedJob).ok()
}

// occurrence is the match line[start:end]. The zero value stands for no match.
type occurrence struct {
	line       string
	start, end int
}

func wholeLineOccurrence(line string) occurrence {
	return occurrence{line: line, start: 0, end: len(line)}
}

// ok reports whether o is a match. A match is never empty, so it cannot end at 0.
func (o occurrence) ok() bool { return o.end > 0 }

// findInText returns an occurrence of the search text in text, after decoding any JSON or serialized PHP there. The
// result is zero if there is none. isFormattedJob means that text is not a raw body, but a job formatted for display,
// such as `Greet "Hello\nAnn"`, whose double-quoted strings are decoded even outside of JSON.
func (s Search) findInText(text string, isFormattedJob bool) occurrence {
	if !s.mayHaveValue(text) { // the phrase has that word too
		return occurrence{}
	}
	if !mayBeEncoded(text) {
		return s.findInDecoded(text)
	}
	if !s.mayOccurIn(text) { // a cheap test that usually saves the decoding
		return occurrence{}
	}

	// A backslash outside of JSON is ambiguous. Take it literally first, as in 'C:\new', and then as an escape.
	decoded, ambiguous := decodeForSearch(text, isFormattedJob, decoder{})
	found := s.findInDecoded(decoded)
	if !found.ok() && ambiguous {
		decoded, _ = decodeForSearch(text, isFormattedJob, decoder{assumeEscapes: true})
		found = s.findInDecoded(decoded)
	}
	if found.ok() {
		return found
	}

	// The user may be searching for the encoding itself, such as i:18; in PHP, which listings display undecoded.
	if s.queryLooksEncoded {
		return s.findInDisplayedText(text)
	}
	return occurrence{}
}

// decodeForSearch uses textDecoder to decode the JSON and serialized PHP in text, which is a raw body or a formatted
// job such as `Greet "Ann"`. ambiguous reports a backslash that may be either literal or an escape, as in 'C:\new'.
func decodeForSearch(text string, isFormattedJob bool, textDecoder decoder) (decoded string, ambiguous bool) {
	textDecoder.out = new(strings.Builder)
	textDecoder.out.Grow(len(text))

	if isFormattedJob {
		const escaped = true // formatting escapes every double-quoted string
		textDecoder.decodeText(text, escaped)
	} else {
		textDecoder.decodeValue(text)
	}

	return textDecoder.out.String(), textDecoder.ambiguous
}

// mayOccurIn cheaply reports whether the pattern may occur in an encoded text. The text must contain the pattern's
// first word, or an escape such as \u0061 that could spell a part of it.
func (s Search) mayOccurIn(text string) bool {
	wordStart := wordBytes.index(s.pattern)
	wordLen := wordBytes.prefixLen(s.pattern[wordStart:])
	firstWord := s.pattern[wordStart : wordStart+wordLen]

	if s.ignoreCase {
		text = strings.ToLower(text)
	}
	return strings.Contains(text, firstWord) || hasEscapedWordByte(text)
}

// hasEscapedWordByte reports whether text spells one of wordBytes, in either case, as \uXXXX.
func hasEscapedWordByte(text string) bool {
	for part := range strings.SplitSeq(text, `\`) {
		r, _ := parseCodeUnit(part)
		lower := unicode.ToLower(r)
		if lower < utf8.RuneSelf && wordBytes[lower] {
			return true
		}
	}
	return false
}

// findInDecoded returns the first whole-word match in a line that has no JSON or serialized PHP left to decode.
func (s Search) findInDecoded(line string) occurrence { return s.find(unescape(line), isBoundary) }

// findInDisplayedText searches a line that still has its encoding, such as \n or i:18;, as listings display it.
func (s Search) findInDisplayedText(line string) occurrence {
	// A query that was cut off may end in a partial escape, as in caf\u00, so first compare it without unescaping.
	if s.mayEndInsideWord {
		start := strings.Index(line, s.query)
		if start >= 0 && isDisplayedBoundary(line, start, s.hasMailAddress) {
			return occurrence{line: line, start: start, end: start + len(s.query)}
		}
	}

	return s.find(unescape(line), isDisplayedBoundary)
}

// find returns the first occurrence of the pattern as whole words in an unescaped line. boundary decides where words
// start and end.
func (s Search) find(line string, boundary boundaryFunc) occurrence {
	compared := line
	if s.ignoreCase {
		compared = strings.ToLower(line)
	}
	if s.hasUnprintable {
		compared = strings.Map(PreviewRune, compared)
	}

	start := s.index(compared, boundary)
	if start < 0 {
		return occurrence{}
	}

	if compared == line {
		return occurrence{line: line, start: start, end: start + len(s.pattern)}
	}

	// Mapping the characters can change their sizes in bytes, so convert the offsets back to those in line.
	start = originalByteLen(line, compared[:start])
	end := start + originalByteLen(line[start:], s.pattern)
	return occurrence{line: line, start: start, end: end}
}

// originalByteLen returns the length in bytes of the prefix of text that has as many characters as other.
func originalByteLen(text, other string) (length int) {
	for range other {
		_, size := utf8.DecodeRuneInString(text[length:])
		length += size
	}
	return length
}

// index returns the offset in line of the first occurrence of s.pattern as whole words, or -1. isBoundary decides where
// words start and end. Occurrences inside base64 data do not count.
func (s Search) index(line string, isBoundary boundaryFunc) int {
	if s.pattern == "" {
		return -1
	}

	start := strings.Index(line, s.pattern)
	for start >= 0 {
		end := start + len(s.pattern)
		if !s.isWholeWords(line, start, end, isBoundary) {
			// The next occurrence may overlap this one: the last 2 bytes of "abab" can begin another. Resume with those
			// bytes already matched. Not rereading them keeps the search linear.
			start = s.nextCandidate(line, end, s.selfOverlap())
			continue
		}

		base64Remaining, inBase64 := insideBase64(line, start, end)
		if !inBase64 {
			return start
		}

		// The match is an accident of base64 data, so skip the rest of that data.
		const noOverlap = 0
		start = s.nextCandidate(line, end+base64Remaining, noOverlap)
	}
	return -1
}

// selfOverlap returns the length of the longest proper suffix of s.pattern that is also its prefix, as in the
// Knuth-Morris-Pratt algorithm.
func (s *Search) selfOverlap() int { return s.borders[len(s.pattern)] }

// isWholeWords reports whether line[start:end] starts and ends at word boundaries. A search text that was copied from a
// shortened display may end anywhere.
func (s *Search) isWholeWords(line string, start, end int, isBoundary boundaryFunc) bool {
	if !isBoundary(line, start, s.hasMailAddress) {
		return false
	}
	return s.mayEndInsideWord || isBoundary(line, end, s.hasMailAddress)
}

// nextCandidate returns the start of the next occurrence of s.pattern, even inside a word, or -1. line[:offset] ends
// with the pattern's first matchedLen bytes. It continues that partial match with the Knuth-Morris-Pratt algorithm, and
// then uses the faster strings.Index.
func (s *Search) nextCandidate(line string, offset, matchedLen int) int {
	for matchedLen > 0 && offset < len(line) {
		matchedLen = s.advance(matchedLen, line[offset])
		offset++
		if matchedLen == len(s.pattern) {
			return offset - matchedLen
		}
	}

	if i := strings.Index(line[offset:], s.pattern); i >= 0 {
		return offset + i
	}
	return -1
}

// advance takes one step of the Knuth-Morris-Pratt algorithm. Given that the pattern's first matchedLen bytes match
// so far, it returns how many match after the next byte of the text.
func (s *Search) advance(matchedLen int, next byte) int {
	// Fall back to ever shorter partial matches, until the next byte continues one.
	for matchedLen > 0 && s.pattern[matchedLen] != next {
		matchedLen = s.borders[matchedLen]
	}

	if s.pattern[matchedLen] == next {
		matchedLen++
	}
	return matchedLen
}
