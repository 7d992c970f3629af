package api

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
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
	start, isBase64, err := findBody(text)
	if err != nil {
		return text, err
	}
	if start == 0 { // the body has not begun
		return text, nil
	}

	// Close the string after its last whole character, so that package json can decode it. The capped capacity makes
	// append copy instead of overwriting text.
	end := start + wholeCharacters(text[start:])
	quoted := append(text[start-1:end:end], '"')
	if !utf8.Valid(quoted) {
		return nil, errNotUTF8
	}
	var value string
	if err := json.Unmarshal(quoted, &value); err != nil {
		return nil, err
	}

	var piece []byte
	undecoded := ""
	if isBase64 {
		piece, undecoded, err = cutBase64(value)
		if err != nil {
			return nil, fmt.Errorf("body_base64: %w", err)
		}
	} else {
		piece = []byte(value)
	}
	b.pieces = append(b.pieces, piece)
	b.size += int64(len(piece))

	// Base64 decodes in groups of four characters, so some may be left over. Put them back, escaped but without quotes.
	requoted := marshal(undecoded)
	escaped := requoted[1 : len(requoted)-1]
	return slices.Replace(text, start, end, escaped...), nil
}

// restore reassembles a large body, whose beginning was moved into b.pieces while it arrived. text is the JSON that
// remained, and m was decoded from it. The whole body ends up in m.Base64, which holds raw bytes.
func (b *bodyPieces) restore(text []byte, m *newMessage) error {
	if b.pieces == nil {
		return nil
	}
	_, isBase64, err := findBody(text)
	if err != nil {
		return err
	}

	// The end of the body is in the field that the pieces came from.
	var last []byte
	switch {
	case isBase64 && m.Base64 != nil:
		last = m.Base64
	case !isBase64 && m.Body != nil && m.Base64 == nil:
		last = []byte(*m.Body)
	default:
		return errTwoBodies
	}

	m.Body = nil
	m.Base64 = slices.Concat(append(b.pieces, last)...)
	b.pieces = nil
	return nil
}

// findBody locates the value of "body" or "body_base64" in text, the JSON of a message, which may be incomplete. start
// is the offset after the opening quote, such as 9 for `{"body":"hel`, or 0 if the body has not begun. A second body is
// an error.
func findBody(text []byte) (start int, isBase64 bool, err error) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	if open, _ := decoder.Token(); open != json.Delim('{') {
		return 0, false, nil
	}

	for {
		token, _ := decoder.Token()
		name, ok := token.(string)
		if !ok {
			break
		}

		value := bytes.TrimLeft(text[decoder.InputOffset():], ": \t\r\n")
		isBase64Field := strings.EqualFold(name, "body_base64")
		isBodyField := isBase64Field || strings.EqualFold(name, "body")
		if isBodyField && bytes.HasPrefix(value, []byte{'"'}) {
			if start != 0 {
				return 0, false, errTwoBodies
			}
			openingQuote := len(text) - len(value)
			start = openingQuote + 1
			isBase64 = isBase64Field
		}

		// Skip the value to reach the next name. With fewer than two quotes left there is none, which saves parsing a
		// long, unfinished body.
		if bytes.Count(value, []byte{'"'}) < 2 {
			break
		}
		var skipped json.RawMessage
		if err := decoder.Decode(&skipped); err != nil {
			break
		}
	}
	return start, isBase64, nil
}

// wholeCharacters returns how much of s, which starts inside a JSON string, can be decoded alone: up to the closing
// quote, or else to a point that splits no UTF-8 sequence, escape or surrogate pair.
func wholeCharacters(s []byte) int {
	const lowerCaseBit = 0x20

	lastStart := 0 // of a character, which may be incomplete
	for i := 0; i < len(s); i++ {
		switch c := s[i]; {
		case c == '"':
			return i
		case c != '\\':
			if utf8.RuneStart(c) {
				lastStart = i
			}
		case i+1 < len(s) && s[i+1] != 'u': // a short escape, such as \n
			lastStart = i
			i++
		case i+len("uXXXX") >= len(s): // an incomplete escape
			return lastStart
		default: // \uXXXX
			firstDigit, secondDigit := s[i+2]|lowerCaseBit, s[i+3]|lowerCaseBit
			isLowSurrogate := firstDigit == 'd' && secondDigit >= 'c' // DC00 to DFFF
			if !isLowSurrogate {
				lastStart = i
			}
			i += len("uXXXX")
		}
	}
	return lastStart
}

// cutBase64 decodes all but the last group of s, which may be incomplete or padded.
func cutBase64(s string) (decoded []byte, rest string, err error) {
	s = strings.ReplaceAll(strings.ReplaceAll(s, "\r", ""), "\n", "")
	n := max(0, len(s)-1) &^ 3
	decoded, err = base64.RawStdEncoding.DecodeString(s[:n])
	return decoded, s[n:], err
}
