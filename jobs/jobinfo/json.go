package jobinfo

import (
	"encoding/json"
	"strings"
	"unicode/utf8"
)

// maxParsedElements bounds the work and memory for a long list. Its further elements are parsed one by one, if they are written.
const maxParsedElements = maxArguments

// parseJSON reads the first value of text, keeping the order of members and the digits of numbers. It returns nil if there is none.
// It finds the tokens itself, because json.Decoder is several times slower, and searches and the job log parse every job.
func parseJSON(text string) *node {
	parser := jsonParser{rest: text, valueLimit: maxValues}
	return parser.readValue(0)
}

type jsonParser struct {
	rest       string
	nodes      slab
	values     int // parsed so far
	valueLimit int // of values; after a third of it, each inner list counts as long
}

// consume skips white space, and then the expected character if it follows. It reports whether that character was
// there.
func (p *jsonParser) consume(expected byte) bool {
	for p.rest != "" && p.rest[0] <= ' ' {
		p.rest = p.rest[1:]
	}

	if p.rest == "" || p.rest[0] != expected {
		return false
	}

	p.rest = p.rest[1:]
	return true
}

// readValue parses the next JSON value, which lies inside depth containers. A string or container that is cut off is
// marked truncated. It returns nil if no value starts here, if it is nested too deeply, or once p.valueLimit values
// have been read.
func (p *jsonParser) readValue(depth int) *node {
	p.values++
	switch {
	case p.values > p.valueLimit:
		return nil
	case p.consume('"'):
		text, complete := p.readString()
		return p.nodes.add(node{kind: kindString, text: text, truncated: !complete})
	case depth < maxDepth && p.consume('['):
		return p.readContainer(kindList, ']', depth)
	case depth < maxDepth && p.consume('{'):
		return p.readContainer(kindObject, '}', depth)
	}

	// Anything else must be a number, true, false or null.
	end := literalBytes.prefixLen(p.rest)
	if end == len(p.rest) && depth > 0 { // a number at the end may lack digits
		return nil
	}

	text := p.rest[:end]
	p.rest = p.rest[end:]
	if !isJSONLiteral(text) {
		return nil
	}

	return p.nodes.add(node{text: text})
}

var literalBytes = newByteSet(alphanumerics + "+-.")

// isJSONLiteral reports whether text, which consists of literalBytes, is a number, true, false or null.
func isJSONLiteral(text string) bool {
	switch text {
	case "":
		return false
	case "null", "true", "false":
		return true
	}

	onlyDigits := digits.prefixLen(text) == len(text) // the common case, which saves the slower check
	return onlyDigits || json.Valid([]byte(text))
}

// readContainer reads a list or object after its opening bracket. On an error, it returns the fields so far in a node that
// is marked truncated. The rest of a long list is kept as one unparsed node.
func (p *jsonParser) readContainer(containerKind kind, closing byte, depth int) *node {
	container := p.nodes.add(node{kind: containerKind, truncated: true})
	fields := make([]field, 0, 32) // on the stack
	defer func() { container.fields = append(container.fields, fields...) }()

	for !p.consume(closing) {
		if len(fields) > 0 && !p.consume(',') {
			return container
		}

		if containerKind == kindList && p.isLongList(len(fields), depth) {
			fields = append(fields, field{value: p.skipElements(depth + 1)})
			continue
		}

		member := p.readField(containerKind, depth+1)
		if member.value == nil {
			return container
		}

		fields = append(fields, member)
		if member.value.truncated {
			return container
		}
	}

	container.truncated = false
	return container
}

// isLongList reports whether a list's elements after the first count should stay unparsed. Once a third of the allowed
// values is used, that holds for every inner list, to leave room for the fields after it.
func (p *jsonParser) isLongList(count, depth int) bool {
	if count == maxParsedElements {
		return true
	}

	isInnerList := depth > 0
	valuesRunLow := p.values > p.valueLimit/3
	return isInnerList && valuesRunLow && count > 0
}

// readField reads an element of a list, or a member of an object with its name. Its value is nil if there is none.
func (p *jsonParser) readField(container kind, depth int) (member field) {
	if container == kindObject {
		if !p.consume('"') {
			return field{}
		}
		member.name, _ = p.readString()
		if !p.consume(':') {
			return field{}
		}
	}

	member.value = p.readValue(depth)
	return member
}

// skipElements returns the rest of a list as one unparsed node. The closing bracket, unless it is missing, ends the
// node's text, to show that the last element is complete. It also stays in p.rest for the caller.
func (p *jsonParser) skipElements(depth int) *node {
	end := closingBracket(p.rest)
	elements := p.rest[:min(end+1, len(p.rest))]
	p.rest = p.rest[end:]

	// Each level of unparsed lists may parse half as many values, because all levels are in memory together.
	limit := int32(p.valueLimit / 2)
	return p.nodes.add(node{kind: kindUnparsed, text: elements, valueLimit: limit, depth: uint8(depth)})
}

// readString reads a string after its opening quote. If the string is incomplete, nothing remains to be read.
func (p *jsonParser) readString() (text string, complete bool) {
	raw := p.rest

	// Most strings are plain ASCII without escapes, and need no decoding.
	end := doubleQuotedBytes.prefixLen(raw)
	if end < len(raw) && raw[end] == '"' {
		p.rest = raw[end+1:]
		return raw[:end], true
	}

	end += closingQuote(raw[end:], '"')
	p.rest = "" // unless the string proves complete and valid
	if end >= len(raw) {
		return unterminatedString(raw), false
	}

	text, complete = unquote(raw[:end])
	if complete {
		p.rest = raw[end+1:]
	}
	return text, complete
}

// unquote decodes the contents of a JSON string. It handles the escapes that are common in serialized PHP and HTML, and
// falls back to unquoteAny for any other. ok is false if the string is malformed.
func unquote(raw string) (text string, ok bool) {
	decoded := make([]byte, 0, 2048) // on the stack
	for i := 0; i < len(raw); i++ {
		char := raw[i]
		if char != '\\' {
			decoded = append(decoded, char)
			continue
		}

		rest := raw[i+1:]
		escapesItself := rest != "" && (rest[0] == '"' || rest[0] == '\\' || rest[0] == '/')
		switch {
		case escapesItself:
			decoded = append(decoded, rest[0])
			i++
		case strings.HasPrefix(rest, "n"):
			decoded = append(decoded, '\n')
			i++
		default:
			r, size := unicodeEscape(rest)
			if size == 0 {
				return unquoteAny(raw)
			}
			decoded = utf8.AppendRune(decoded, r)
			i += size
		}
	}

	if !utf8.Valid(decoded) {
		return unquoteAny(raw)
	}
	return string(decoded), true
}

// unquoteAny decodes the contents of a JSON string with encoding/json, which is slower than unquote but knows every
// escape. ok is false if the string is malformed.
func unquoteAny(raw string) (text string, ok bool) {
	err := json.Unmarshal([]byte(`"`+raw+`"`), &text)
	return text, err == nil
}

// unterminatedString decodes a JSON string that is cut off, possibly inside an escape. It drops trailing bytes until
// the rest is valid, and returns "" if that fails.
func unterminatedString(raw string) string {
	const maxEscapeLen = len(`\u0000`)
	for end := len(raw); end > max(0, len(raw)-maxEscapeLen); end-- {
		if text, ok := unquote(raw[:end]); ok {
			return strings.TrimRight(text, string(utf8.RuneError)) // left by a partial character
		}
	}
	return ""
}

// allFields yields the fields of n. It parses the unparsed rest of a long list on demand, one element at a time.
func (n *node) allFields(yield func(field) bool) {
	for _, member := range n.members() {
		var more bool
		if member.value.kind == kindUnparsed {
			more = member.value.yieldUnparsed(yield)
		} else {
			more = yield(member)
		}
		if !more {
			return
		}
	}
}

// yieldUnparsed parses and yields the remaining elements of a long list, which n holds as JSON text such as `4,5,6`. It
// returns false if yield does, or if an element is malformed or truncated.
func (n *node) yieldUnparsed(yield func(field) bool) bool {
	parser := jsonParser{rest: n.text, valueLimit: int(n.valueLimit)}
	for {
		parser.values = 0 // each element may contain up to valueLimit values
		element := parser.readValue(int(n.depth))
		if element == nil {
			yield(unreadRest()) // a placeholder that shows that elements are missing
			return false
		}

		unwrapActiveJobValues(element) // replaces wrappers such as {"_aj_globalid": …}, if there are any
		element.secret = n.secret
		if !yield(field{value: element}) || element.truncated {
			return false
		}

		if !parser.consume(',') {
			return true
		}
	}
}
