package api

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"unicode/utf8"
)

// bodyPieces decodes the body of a message while its JSON arrives. Package json needs a whole string at once, which
// would take several times the body's size in memory.
type bodyPieces struct {
	pieces [][]byte
	size   int64
}

var errTwoBodies = errors.New("give one body or body_base64, not several")

// extract moves the body received so far out of text, the incomplete JSON of a message, so that a large message need
// not be buffered whole. For example, given `{"body":"hello`, it adds "hell" to b.pieces and returns `{"body":"o`. The
// last character stays, because it may be incomplete. text is modified in place.
func (b *bodyPieces) extract(text []byte) ([]byte, error) {
	text = b.extractPlainBase64(text)

	start, isBase64, err := findBody(text)
	if err != nil {
		return text, err
	}
	if start == 0 { // the body has not begun
		return text, nil
	}

	openingQuote := start - 1
	end := start + decodablePrefixLen(text[start:])
	value, err := decodeOpenString(text[openingQuote:end])
	if err != nil {
		return nil, err
	}

	// Base64 decodes in groups of four characters. The last group may be incomplete, so it goes back into text.
	base64Tail, err := b.addPiece(value, isBase64)
	if err != nil {
		return nil, err
	}

	return slices.Replace(text, start, end, escapeUnquoted(base64Tail)...), nil
}

// base64First begins a message whose first field is body_base64, such as those of qserver import.
const base64First = `{"body_base64":"`

// extractPlainBase64 is a shortcut for extract that keeps the body from package json, which would scan it several
// times. It returns text unchanged unless that begins with base64First, followed by base64 without escapes.
func (b *bodyPieces) extractPlainBase64(text []byte) []byte {
	rest, ok := bytes.CutPrefix(text, []byte(base64First))
	if !ok {
		return text
	}
	encoded, _, _ := bytes.Cut(rest, []byte{'"'})
	encoded = encoded[:lastBase64Group(len(encoded))]

	piece := make([]byte, base64.RawStdEncoding.DecodedLen(len(encoded)))
	size, err := base64.RawStdEncoding.Decode(piece, encoded)
	hasLineBreaks := size != len(piece) // which Decode skips, and JSON forbids
	if err != nil || hasLineBreaks || size == 0 {
		return text
	}

	b.pieces = append(b.pieces, piece)
	b.size += int64(size)
	return append(text[:len(base64First)], rest[len(encoded):]...)
}

// decodeOpenString decodes a JSON string that lacks its closing quote.
func decodeOpenString(open []byte) (value string, err error) {
	quoted := append(slices.Clip(open), '"') // a copy, so that the text after open stays intact
	if !utf8.Valid(quoted) {
		return "", errNotUTF8
	}

	err = json.Unmarshal(quoted, &value)
	return value, err
}

// addPiece appends value to the body. Base64 decodes in groups of four characters, so some may be left over.
func (b *bodyPieces) addPiece(value string, isBase64 bool) (leftover string, err error) {
	var piece []byte
	if isBase64 {
		piece, leftover, err = cutBase64(value)
		if err != nil {
			return "", fmt.Errorf("body_base64: %w", err)
		}
	} else {
		piece = []byte(value)
	}

	b.pieces = append(b.pieces, piece)
	b.size += int64(len(piece))
	return leftover, nil
}

// escapeUnquoted returns text as it appears between the quotes of a JSON string.
func escapeUnquoted(text string) []byte {
	quoted := marshal(text)
	return quoted[1 : len(quoted)-1]
}

// restore reassembles a large body, whose beginning was moved into b.pieces while it arrived. text is the JSON that
// remained, and msg was decoded from it.
func (b *bodyPieces) restore(text []byte, msg *newMessage) error {
	if b.pieces == nil {
		return nil
	}

	_, isBase64, err := findBody(text)
	if err != nil {
		return err
	}

	// The end of the body is in the field that the pieces came from.
	endsInBase64 := isBase64 && msg.Base64 != nil
	endsInText := !isBase64 && msg.Body != nil && msg.Base64 == nil

	var last []byte
	switch {
	case endsInBase64:
		last = msg.Base64
	case endsInText:
		last = []byte(*msg.Body)
	default: // the JSON had a second body field
		return errTwoBodies
	}

	// msg.Base64 holds bytes that are already decoded, so it can take a text body too.
	msg.Body = nil
	allPieces := append(b.pieces, last)
	msg.Base64 = slices.Concat(allPieces...)
	b.pieces = nil
	return nil
}

// findBody locates the value of "body" or "body_base64" in text, the JSON of a message, which may be incomplete. start
// is the offset after the opening quote, such as 9 for `{"body":"hel`, or 0 if the body has not begun. A second body is
// an error.
func findBody(text []byte) (start int, isBase64 bool, err error) {
	for name, rest := range partialObjectFields(text) {
		isBase64Field := strings.EqualFold(name, "body_base64")
		isBodyField := isBase64Field || strings.EqualFold(name, "body")
		afterQuote, isString := bytes.CutPrefix(rest, []byte{'"'})
		if !isBodyField || !isString {
			continue
		}

		if start != 0 {
			return 0, false, errTwoBodies
		}
		start = len(text) - len(afterQuote)
		isBase64 = isBase64Field
	}
	return start, isBase64, nil
}

// partialObjectFields yields each field of a JSON object that may be incomplete: its name, and all the text from its
// value on.
func partialObjectFields(text []byte) iter.Seq2[string, []byte] {
	return func(yield func(name string, rest []byte) bool) {
		decoder := json.NewDecoder(bytes.NewReader(text))
		if open, _ := decoder.Token(); open != json.Delim('{') {
			return
		}

		for {
			token, _ := decoder.Token()
			name, ok := token.(string)
			if !ok {
				return // the object or the text has ended
			}

			afterName := text[decoder.InputOffset():]
			rest := bytes.TrimLeft(afterName, ": \t\r\n")
			if !yield(name, rest) {
				return
			}
			if !skipFieldValue(decoder, rest) {
				return
			}
		}
	}
}

// skipFieldValue moves decoder past the value with which rest begins, and reports whether another field may follow.
func skipFieldValue(decoder *json.Decoder, rest []byte) bool {
	// With fewer than two quotes left there is no further name, which saves parsing a long, unfinished body.
	if bytes.Count(rest, []byte{'"'}) < 2 {
		return false
	}

	var skipped json.RawMessage
	return decoder.Decode(&skipped) == nil
}

// decodablePrefixLen returns how much of text, which starts inside a JSON string, can be decoded alone: up to the
// closing quote, or else to a point that splits no UTF-8 sequence, escape or surrogate pair.
func decodablePrefixLen(text []byte) int {
	lastCharStart := 0 // the last character may be incomplete, so the prefix ends before it
	for i := 0; i < len(text); {
		if text[i] == '"' {
			return i
		}

		size := 1
		startsChar := utf8.RuneStart(text[i])
		if text[i] == '\\' {
			escape := text[i:]
			switch {
			case len(escape) >= len(`\n`) && escape[1] != 'u':
				size = len(`\n`)
			case len(escape) >= len(`\uXXXX`):
				size = len(`\uXXXX`)
				startsChar = !isLowSurrogateEscape(escape)
			default: // text ends inside the escape
				return lastCharStart
			}
		}

		if startsChar {
			lastCharStart = i
		}
		i += size
	}
	return lastCharStart
}

// isLowSurrogateEscape reports whether the \uXXXX at the start of text is the second half of a pair, DC00 to DFFF.
func isLowSurrogateEscape(text []byte) bool {
	const lowerCaseBit = 0x20
	digits := text[len(`\u`):]
	first := digits[0] | lowerCaseBit
	second := digits[1] | lowerCaseBit
	return first == 'd' && second >= 'c'
}

// cutBase64 decodes all but the last group of text, which may be incomplete or padded.
func cutBase64(text string) (decoded []byte, rest string, err error) {
	text = strings.ReplaceAll(text, "\r", "")
	text = strings.ReplaceAll(text, "\n", "")

	lastGroupStart := lastBase64Group(len(text))
	decoded, err = base64.RawStdEncoding.DecodeString(text[:lastGroupStart])
	return decoded, text[lastGroupStart:], err
}

// lastBase64Group returns where the last group starts in base64 of the given length, such as 4 for a length of 5 to 8.
func lastBase64Group(length int) int {
	const groupLen = 4
	lastIndex := max(0, length-1)
	return lastIndex - lastIndex%groupLen
}
