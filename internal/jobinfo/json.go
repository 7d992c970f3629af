package jobinfo

import (
	"encoding/json"
	"strings"
	"unicode/utf8"
)

// maxJSONValues bounds the work for a long list of IDs, of which only the beginning is shown anyway.
const maxJSONValues = 2000

// parseJSON reads the first value of text, keeping the order of members and the digits of numbers. It returns nil if there is none.
func parseJSON(text string) *node {
	p := jsonParser{text: text, tokens: json.NewDecoder(strings.NewReader(text))}
	p.tokens.UseNumber()
	return p.value(0)
}

type jsonParser struct {
	text   string
	tokens *json.Decoder
	values int
}

func (p *jsonParser) value(depth int) *node {
	if p.values++; p.values > maxJSONValues {
		return nil
	}
	start := p.tokens.InputOffset()
	token, err := p.tokens.Token()
	if err != nil {
		return unterminatedString(strings.TrimLeft(p.text[start:], ":, \t\r\n"))
	}
	switch token := token.(type) {
	case string:
		return &node{kind: quoted, text: token}
	case json.Delim:
		if depth == maxDepth || token != '[' && token != '{' {
			return nil
		}
		return p.container(token == '{', depth)
	}
	end := int(p.tokens.InputOffset())
	if depth > 0 && end == len(p.text) {
		return nil // a number may lack digits
	}
	return &node{text: strings.TrimLeft(p.text[start:end], ":, \t\r\n")}
}

func (p *jsonParser) container(isObject bool, depth int) *node {
	n := &node{kind: list, partial: true}
	if isObject {
		n.kind = object
	}
	for p.tokens.More() {
		var f field
		if isObject {
			key, err := p.tokens.Token()
			if err != nil {
				return n
			}
			f.name, _ = key.(string)
		}
		if f.value = p.value(depth + 1); f.value == nil {
			return n
		}
		if n.fields = append(n.fields, f); f.value.partial {
			return n
		}
	}
	_, err := p.tokens.Token()
	n.partial = err != nil
	return n
}

// unterminatedString reads a string that the end of the input has cut off, possibly inside an escape or a character.
func unterminatedString(text string) *node {
	if !strings.HasPrefix(text, `"`) {
		return nil
	}
	for end := len(text); end > max(0, len(text)-len(`\u0000`)); end-- {
		var s string
		if json.Unmarshal([]byte(text[:end]+`"`), &s) == nil {
			return &node{kind: quoted, text: strings.TrimRight(s, string(utf8.RuneError)), partial: true}
		}
	}
	return nil
}
