package jobinfo

import (
	"strconv"
	"strings"
)

// phpToken is a scalar, or the start of an array or object, in serialized PHP.
type phpToken struct {
	tag  byte   // 0 if there is no token
	text string // a number, a string or a class
	rest string // what follows the token
}

// phpHeader reads the start of a value in PHP's serialize format, such as `i:18;` or `s:4:"`. The result holds the
// type's letter, the number and the remaining text. It is the zero phpToken if text starts with anything else.
func phpHeader(text string) phpToken {
	if strings.HasPrefix(text, "N;") {
		return phpToken{tag: 'N', rest: text[2:]}
	}
	if len(text) < 2 || text[1] != ':' {
		return phpToken{}
	}

	numberBytes := digits
	terminator := ";"
	switch text[0] {
	case 'b', 'r', 'R': // a boolean or a reference
	case 'i', 'd': // an integer or a float
		numberBytes = phpNumberBytes
	case 'a': // an array
		terminator = ":{"
	case 's', 'E', 'O', 'C': // a string, an enum case or an object
		terminator = `:"`
	default:
		return phpToken{}
	}

	afterTag := text[2:]
	size := numberBytes.prefixLen(afterTag)
	rest, ok := strings.CutPrefix(afterTag[size:], terminator)
	if !ok || size == 0 {
		return phpToken{}
	}

	return phpToken{tag: text[0], text: afterTag[:size], rest: rest}
}

var phpNumberBytes = newByteSet("0123456789+-.EINFA") // with INF and NAN

// startsPHP reports whether text starts with a serialized PHP string, array or object, even a truncated one. Any other
// value, such as i:7; must be the whole text.
func startsPHP(text string) bool {
	header := phpHeader(text)
	switch header.tag {
	case 's', 'E': // a string or enum case, as in s:2:"hi";
		return true
	case 'a': // an array is empty or starts with a key, as in a:1:{i:0;…, which rules out JSON after "a:7:"
		isEmpty := strings.HasPrefix(text, "a:0:{}")
		startsWithKey := startsLike(header.rest, "i:") || startsLike(header.rest, "s:")
		return isEmpty || startsWithKey
	case 'O', 'C': // an object, as in O:4:"User":…
		_, afterClass, complete := strings.Cut(header.rest, `"`)
		return !complete || strings.HasPrefix(afterClass, ":")
	}

	return header.tag != 0 && header.rest == ""
}

// startsLike reports whether text starts with prefix, or is cut off inside it.
func startsLike(text, prefix string) bool {
	return strings.HasPrefix(text, prefix) || strings.HasPrefix(prefix, strings.TrimSuffix(text, ellipsis))
}

// nextPHPToken reads the serialized PHP token with which text starts. Where the header's number is a length, the
// result's text is the class or string that follows it.
func nextPHPToken(text string) phpToken {
	token := phpHeader(text)
	switch token.tag {
	case 'O', 'C': // an object: O:4:"User":1:{
		token.text, token.rest, _ = strings.Cut(token.rest, `":`)
		countLen := digits.prefixLen(token.rest)
		token.rest = strings.TrimPrefix(token.rest[countLen:], ":{")
	case 's', 'E': // a string or enum case: s:2:"hi";
		size, _ := strconv.Atoi(token.text)
		hasStatedSize := size <= len(token.rest) && strings.HasPrefix(token.rest[size:], `";`)
		if hasStatedSize {
			token.text = token.rest[:size]
			token.rest = token.rest[size+len(`";`):]
		} else { // the job log has masked or shortened the string
			token.text, token.rest, _ = strings.Cut(token.rest, `";`)
		}
	case 'a', 'b', 'r', 'R': // an array, boolean or reference, whose number is not searchable: a:2:{ b:1; r:3;
		token.text = ""
	}

	return token
}

// phpLevel is the top level of serialized PHP, or an open array or object.
type phpLevel struct {
	tokens int  // its keys and values so far
	isMap  bool // its keys are not 0, 1, …
}

// decodePHP writes to d.out the classes, keys, strings and numbers of the serialized PHP value with which text starts,
// and returns the text after it. For example, a:1:{s:3:"ids";a:1:{i:0;i:18;}} becomes {"ids";{18;}}. A search then
// cannot match a length or a list's index.
func (d *decoder) decodePHP(text string) (rest string) {
	stack := make(phpStack, 1, 16) // the top level, and then each open array or object
	for text != "" && !stack.outermostValueEnded() {
		token := nextPHPToken(text)

		// Copy what is not a token byte by byte, such as a closing brace or the placeholder for a secret.
		if token.tag == 0 {
			if isCutHeader(text) { // the text was cut off inside a token, as in s:18
				return ""
			}

			if text[0] == '}' {
				stack = stack[:len(stack)-1]
			} else if strings.HasPrefix(text, Mask) {
				stack.countMaskedValue()
			}

			d.out.WriteByte(text[0])
			text = text[1:]
			continue
		}

		text = token.rest
		isKey, isListIndex := stack.countToken(token) // keys and values alternate
		if isListIndex {
			continue
		}

		d.writePHPToken(token, isKey)
		if token.opensContainer() && len(stack) <= maxPHPDepth {
			stack = append(stack, phpLevel{})
		}
	}

	return text
}

// phpStack holds the top level, and then each open container.
type phpStack []phpLevel

// outermostValueEnded reports whether the top-level value has been read to its end.
func (ls phpStack) outermostValueEnded() bool {
	atTopLevel := len(ls) == 1
	return atTopLevel && ls[0].tokens > 0
}

// countMaskedValue counts a secret's placeholder as the value of the key before it, if there is one.
func (ls phpStack) countMaskedValue() {
	innermost := &ls[len(ls)-1]
	if innermost.afterKey() {
		innermost.tokens++
	}
}

// countToken adds a token to the innermost level, and reports its role there. An array counts as a list for as long as
// each key equals its position.
func (ls phpStack) countToken(token phpToken) (isKey, isListIndex bool) {
	level := &ls[len(ls)-1]
	inContainer := len(ls) > 1 // ls[0] is the top level, which has no keys
	isKey = inContainer && !level.afterKey()

	if isKey {
		const integerTag = 'i'
		position := level.tokens / 2 // keys and values alternate
		equalsPosition := token.tag == integerTag && token.text == strconv.Itoa(position)
		if !equalsPosition {
			level.isMap = true
		}
	}

	level.tokens++
	isListIndex = isKey && !level.isMap
	return isKey, isListIndex
}

// afterKey reports whether the last token was a key. Keys and values alternate.
func (l phpLevel) afterKey() bool { return l.tokens%2 == 1 }

// opensContainer reports whether t is the start of an array or object.
func (t phpToken) opensContainer() bool { return isPHPContainerTag(t.tag) }

// isPHPContainerTag reports whether tag is the letter that starts a serialized array or object.
func isPHPContainerTag(tag byte) bool {
	const arrayTag, objectTag, serializableObjectTag = 'a', 'O', 'C'
	return tag == arrayTag || tag == objectTag || tag == serializableObjectTag
}

// writePHPToken writes a token of serialized PHP without its type and length. For example, `s:2:"hi";` becomes
// `"hi";`, and `O:4:"User":1:{` becomes `"User":{`.
func (d *decoder) writePHPToken(token phpToken, isKey bool) {
	switch {
	case token.tag == 's':
		if isKey {
			token.text = propertyName(token.text)
		}
		d.out.WriteByte('"')
		d.decodeNested(token.text)
		d.out.WriteString(`";`)
	case token.opensContainer():
		if token.text != "" { // an object's class; an array has none
			d.out.WriteString(`"` + token.text + `":`)
		}
		d.out.WriteByte('{')
	default:
		d.out.WriteString(token.text)
		d.out.WriteByte(';')
	}
}

// maxPHPDepth is the default of PHP's unserialize_max_depth.
const maxPHPDepth = 4096

// isCutHeader reports whether text is a type and a length, such as `s:18`, without the value.
func isCutHeader(text string) bool {
	if len(text) < 2 || text[1] != ':' {
		return false
	}

	afterTag := text[2:]
	afterLength := afterTag[digits.prefixLen(afterTag):]
	rest := strings.TrimPrefix(afterLength, ":")
	return rest == "" || rest == ellipsis
}
