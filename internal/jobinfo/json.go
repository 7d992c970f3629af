package jobinfo

import (
	"encoding/json"
	"strings"
	"unicode/utf8"
)

// maxJSONValues bounds the work for a long list of IDs, of which only the beginning is shown anyway.
const maxJSONValues = 2000

// parseJSON reads the first value of text, keeping the order of members and the digits of numbers. It returns nil if there is none.
// It finds the tokens itself, because json.Decoder is several times slower, and searches and the job log parse every job.
func parseJSON(text string) *node {
	p := jsonParser{rest: text}
	return p.value(0)
}

type jsonParser struct {
	rest   string
	values int
	nodes  slab
}

// skip consumes white space, and then the character c if it follows.
func (p *jsonParser) skip(c byte) bool {
	for p.rest != "" && p.rest[0] <= ' ' {
		p.rest = p.rest[1:]
	}
	if p.rest == "" || p.rest[0] != c {
		return false
	}
	p.rest = p.rest[1:]
	return true
}

func (p *jsonParser) value(depth int) *node {
	switch p.values++; {
	case p.values > maxJSONValues:
		return nil
	case p.skip('"'):
		text, complete := p.text()
		return p.nodes.add(node{kind: quoted, text: text, partial: !complete})
	case depth < maxDepth && p.skip('['):
		return p.container(list, ']', depth)
	case depth < maxDepth && p.skip('{'):
		return p.container(object, '}', depth)
	}
	end := strings.IndexAny(p.rest, ",]} \t\r\n")
	if end < 0 && depth == 0 { // in a container, a number at the end may lack digits
		end = len(p.rest)
	}
	text := p.rest[:max(0, end)]
	if p.rest = p.rest[len(text):]; text != "null" && !json.Valid([]byte(text)) {
		return nil
	}
	return p.nodes.add(node{text: text})
}

func (p *jsonParser) container(k kind, closing byte, depth int) *node {
	n := p.nodes.add(node{kind: k, partial: true})
	fields := make([]field, 0, 32) // on the stack
	defer func() { n.fields = append(n.fields, fields...) }()
	for !p.skip(closing) {
		if len(fields) > 0 && !p.skip(',') || k == object && !p.skip('"') {
			return n
		}
		var f field
		if k == object {
			if f.name, _ = p.text(); !p.skip(':') {
				return n
			}
		}
		if f.value = p.value(depth + 1); f.value == nil {
			return n
		}
		if fields = append(fields, f); f.value.partial {
			return n
		}
	}
	n.partial = false
	return n
}

// text reads a string after its opening quote. If the string is incomplete, nothing remains to be read.
func (p *jsonParser) text() (text string, complete bool) {
	raw, end, escaped := p.rest, 0, false
	for ; end < len(raw) && raw[end] != '"'; end++ {
		if raw[end] == '\\' {
			end, escaped = end+1, true
		}
	}
	if p.rest = ""; end >= len(raw) {
		return unterminatedString(raw), false
	}
	if text, complete = raw[:end], true; escaped || !utf8.ValidString(text) {
		text, complete = unquote(text)
	}
	if complete {
		p.rest = raw[end+1:]
	}
	return text, complete
}

// unquote decodes the escapes that fill serialized PHP, and leaves a string with any other to unquoteAny.
func unquote(raw string) (text string, ok bool) {
	b := make([]byte, 0, 2048) // on the stack
	for i := 0; i < len(raw); i++ {
		c := raw[i]
		switch rest := raw[i+1:]; {
		case c != '\\':
		case rest != "" && (rest[0] == '"' || rest[0] == '\\' || rest[0] == '/'):
			c, i = rest[0], i+1
		case strings.HasPrefix(rest, "u0000"):
			c, i = 0, i+len("u0000")
		default:
			return unquoteAny(raw)
		}
		b = append(b, c)
	}
	if !utf8.Valid(b) {
		return unquoteAny(raw)
	}
	return string(b), true
}

func unquoteAny(raw string) (text string, ok bool) {
	err := json.Unmarshal([]byte(`"`+raw+`"`), &text)
	return text, err == nil
}

// unterminatedString reads a string that the end of the input has cut off, possibly inside an escape or a character.
func unterminatedString(raw string) string {
	for end := len(raw); end > max(0, len(raw)-len(`\u0000`)); end-- {
		if text, ok := unquote(raw[:end]); ok {
			return strings.TrimRight(text, string(utf8.RuneError))
		}
	}
	return ""
}
