package jobcommand

import (
	"regexp"
	"strings"
)

type tokenKind int

const (
	endToken      tokenKind = iota
	wordToken               // its text has no quotes
	operatorToken           // such as && or (, and ; for a line end too
	redirectToken           // such as < or 2>, whose target is the next word
)

// shellToken is a word or an operator of a shell's code.
type shellToken struct {
	kind          tokenKind
	text          string
	quoted        bool     // a part of the word was in quotes, so it is no keyword
	substitutions []string // the code of each $(…) in the word
}

var (
	shellOperator = regexp.MustCompile(`^(?:;;&?|;&|&&|\|\||\|&|[;&|()])`)
	shellRedirect = regexp.MustCompile(`^(?:\d*(?:<<[<-]?|<[&>]?|>[>&|]?)|&>>?)`)
)

// shellScanner splits the code of a POSIX shell or bash into tokens. It accepts any text.
type shellScanner struct {
	rest       string
	tokens     []shellToken
	delimiters []string // of the here-documents that start after this line
}

// scanShell returns the tokens of code, without its comments and here-documents.
func scanShell(code string) []shellToken {
	s := shellScanner{rest: code}
	for s.rest != "" {
		s.scanToken()
	}
	return s.tokens
}

func (s *shellScanner) scanToken() {
	switch {
	case s.cut(" "), s.cut("\t"), s.cut("\\\n"):
	case s.cut("#"):
		s.rest = s.rest[strings.IndexByte(s.rest+"\n", '\n'):]
	case s.cut("\n"):
		s.tokens = append(s.tokens, shellToken{kind: operatorToken, text: ";"})
		s.skipHereDocuments()
	case s.cut("<("), s.cut(">("):
		s.tokens = append(s.tokens, shellToken{kind: wordToken, text: "(" + s.cutParenthesized() + ")"})
	case s.scanMatch(shellRedirect, redirectToken), s.scanMatch(shellOperator, operatorToken):
	default:
		s.scanWord()
	}
}

// cut consumes prefix, and reports whether the remaining code started with it.
func (s *shellScanner) cut(prefix string) (found bool) {
	s.rest, found = strings.CutPrefix(s.rest, prefix)
	return found
}

// cutThrough consumes and returns the code up to end, and consumes end too.
func (s *shellScanner) cutThrough(end string) (text string) {
	text, s.rest, _ = strings.Cut(s.rest, end)
	return text
}

// cutByte consumes and returns the next byte, if there is one.
func (s *shellScanner) cutByte() string {
	next := s.rest[:min(1, len(s.rest))]
	s.rest = s.rest[len(next):]
	return next
}

// cutParenthesized consumes and returns the code up to the parenthesis that closes an open one.
func (s *shellScanner) cutParenthesized() string {
	start := s.rest
	inner := shellScanner{rest: start}
	for depth := 1; inner.rest != ""; inner.scanToken() {
		switch inner.rest[0] {
		case '(':
			depth++
		case ')':
			depth--
		}

		if depth == 0 {
			s.rest = inner.rest[1:]
			return start[:len(start)-len(inner.rest)]
		}
	}

	s.rest = ""
	return ""
}

func (s *shellScanner) scanMatch(pattern *regexp.Regexp, kind tokenKind) bool {
	text := pattern.FindString(s.rest)
	if text == "" {
		return false
	}

	s.tokens = append(s.tokens, shellToken{kind: kind, text: text})
	return s.cut(text)
}

func (s *shellScanner) scanWord() {
	word := shellToken{kind: wordToken}
	var text strings.Builder
	for inQuotes := false; s.rest != ""; {
		if !inQuotes && strings.ContainsAny(s.rest[:1], " \t\n;&|()<>") {
			break
		}

		switch {
		case s.cut("\\\n"):
		case s.cut(`\`):
			text.WriteString(s.cutByte())
		case s.cut(`"`):
			inQuotes, word.quoted = !inQuotes, true
		case !inQuotes && s.cut("'"):
			word.quoted = true
			text.WriteString(s.cutThrough("'"))
		case !inQuotes && s.cut("=("): // an array
			text.WriteString("=(" + s.cutParenthesized() + ")")
		case s.cut("${"):
			text.WriteString("${" + s.cutThrough("}") + "}")
		case s.cut("$("):
			word.substitutions = append(word.substitutions, s.cutParenthesized())
			text.WriteString("$()")
		case s.cut("`"):
			word.substitutions = append(word.substitutions, s.cutThrough("`"))
			text.WriteString("$()")
		default:
			text.WriteString(s.cutByte())
		}
	}
	word.text = text.String()

	if n := len(s.tokens); n > 0 && s.tokens[n-1].startsHereDocument() {
		s.delimiters = append(s.delimiters, word.text)
	}
	s.tokens = append(s.tokens, word)
}

func (t shellToken) startsHereDocument() bool {
	operator := strings.TrimLeft(t.text, "0123456789")
	return t.kind == redirectToken && (operator == "<<" || operator == "<<-")
}

func (s *shellScanner) skipHereDocuments() {
	for _, delimiter := range s.delimiters {
		for s.rest != "" && strings.TrimLeft(s.cutThrough("\n"), "\t") != delimiter {
		}
	}
	s.delimiters = nil
}
