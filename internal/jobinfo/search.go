package jobinfo

import (
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"qserver/internal/apitypes"
)

// Arguments returns a job's arguments on one line, as listings display them after its class.
func Arguments(job *apitypes.Job) string {
	var b strings.Builder
	for i, a := range job.Arguments {
		if i > 0 {
			b.WriteString(", ")
		}
		if a.Name != "" {
			b.WriteString(a.Name)
			b.WriteString(": ")
		}
		b.WriteString(a.Value)
	}
	return b.String()
}

// Search finds a text by whole words: 4711 occurs in "User/4711", but not in 47110, 0.4711 or a UUID. A date or time
// is one word too, and a mail address matches only as a whole. Case matters.
type Search struct {
	text string
	open bool // it was copied from a shortened display, so it may end inside a word
	fold bool // ignore case
}

// NewSearch ignores the space around the text, and an ellipsis at its end. An empty text matches nothing.
func NewSearch(text string) Search {
	text, open := strings.CutSuffix(strings.TrimSpace(text), ellipsis)
	return Search{text: text, open: open}
}

// IgnoringCase returns a search that compares both sides after strings.ToLower. Its Text is in lower case.
func (s Search) IgnoringCase() Search {
	s.text = strings.ToLower(s.text)
	s.fold = true
	return s
}

// Text returns what every match contains, either as the ID or in the line "CLASS ARGUMENTS".
func (s Search) Text() string { return s.text }

// MatchesBody searches what listings display: a framework's job, or else the first MaxInput bytes of the body.
func (s Search) MatchesBody(body []byte) bool {
	if job := Describe(body); job != nil {
		return s.Matches(job.Class, job.ID, Arguments(job))
	}
	body = body[:min(len(body), MaxInput)]
	found := s.In(string(body)) || strings.ContainsRune(s.text, unprintable) && s.In(strings.Map(PreviewRune, string(body)))
	return found && !MayBeFramework(body)
}

const unprintable = '·'

// PreviewRune returns how listings display a character of a plain body.
func PreviewRune(r rune) rune {
	if unicode.IsPrint(r) {
		return r
	}
	return unprintable
}

// Matches reports whether the text is the job's ID, or occurs in the line of its class and arguments.
func (s Search) Matches(class, id, arguments string) bool {
	return id != "" && s.text == id || s.In(class+" "+arguments)
}

// In reports whether the text occurs in line.
func (s Search) In(line string) bool {
	if s.fold {
		line = strings.ToLower(line)
	}
	for from := 0; s.text != ""; from++ {
		i := strings.Index(line[from:], s.text)
		if i < 0 {
			break
		}
		if from += i; s.isBoundary(line, from) && (s.open || s.isBoundary(line, from+len(s.text))) {
			return true
		}
	}
	return false
}

const uuidLength = 36

// These are words that contain punctuation.
var (
	compound = regexp.MustCompile(`[[:xdigit:]]{8}(-[[:xdigit:]]{4}){3}-[[:xdigit:]]{12}|(19|20)\d\d-[01]\d-[0-3]\d|\d\d:\d\d:\d\d(\.\d+)?|\d+(\.\d+)+`)
	address  = regexp.MustCompile(`\w+([-.+']\w+)+`) // one side of the @
)

var pythonQuote = regexp.MustCompile(`\b[bu]'$`)

// isBoundary reports whether no word continues across the offset i.
func (s Search) isBoundary(line string, i int) bool {
	before, _ := utf8.DecodeLastRuneInString(line[:i])
	after, _ := utf8.DecodeRuneInString(line[i:])
	if inWord(before) && inWord(after) {
		return i >= 2 && line[i-2] == '\\' && strings.ContainsRune("nrt", before) // a displayed line break or tab
	}
	if !strings.ContainsRune("-.+:'", before) && !strings.ContainsRune("-.+:'", after) || pythonQuote.MatchString(line[max(0, i-3):i]) {
		return true
	}
	return !spans(compound, line, i) && !(strings.Contains(s.text, "@") && spans(address, line, i))
}

func spans(word *regexp.Regexp, line string, i int) bool {
	from := max(0, i-uuidLength)
	return slices.ContainsFunc(word.FindAllStringIndex(line[from:min(len(line), i+uuidLength)], -1), func(at []int) bool {
		return from+at[0] < i && i < from+at[1]
	})
}

// inWord is false for scripts without spaces, in which a word can begin at any character.
func inWord(r rune) bool {
	return r == '_' || unicode.In(r, unicode.L, unicode.N, unicode.M) &&
		!unicode.In(r, unicode.Han, unicode.Hiragana, unicode.Katakana, unicode.Thai, unicode.Lm)
}
