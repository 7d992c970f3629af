package httpjson

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"encoding/json/jsontext"
	"errors"
	"io"
	"strconv"
	"unicode/utf8"
)

// The JSON of a message has its body twice, as text and as base64, and the JSON packages hold a whole string in memory.
// The functions in this file keep bodies away from those packages, so that a large one takes only its own size.

// emptyBody marks the place of a body in the JSON of a message.
const emptyBody = `"body_base64":""`

// WriteWithBody writes message, a JSON object whose body_base64 is empty, with body filled in. If body is text, it also
// adds the field body. Each write consists of whole characters.
func WriteWithBody(w io.Writer, message, body []byte) error {
	const pieceSize = 48 << 10 // a multiple of 3, so that only the last piece of base64 is padded

	before, after, _ := bytes.Cut(message, []byte(emptyBody))
	pending := append(make([]byte, 0, len(message)+3*min(len(body), pieceSize)+len(`"body":"",`)), before...)
	var err error
	flush := func() {
		if err == nil {
			_, err = w.Write(pending)
		}
		pending = pending[:0]
	}

	if len(body) > 0 && utf8.Valid(body) {
		pending = append(pending, `"body":"`...)
		for rest := body; len(rest) > 0 && err == nil; {
			end := min(len(rest), pieceSize)
			for end < len(rest) && !utf8.RuneStart(rest[end]) {
				end--
			}

			start := len(pending)
			pending, _ = jsontext.AppendQuote(pending, rest[:end])                                      // fails only for invalid UTF-8
			pending = append(pending[:start], escapeLineSeparators(pending[start+1:len(pending)-1])...) // without the quotes
			if rest = rest[end:]; len(rest) > 0 {
				flush()
			}
		}
		pending = append(pending, `",`...)
	}

	pending = append(pending, `"body_base64":"`...)
	for rest := body; len(rest) > 0 && err == nil; {
		end := min(len(rest), pieceSize)
		pending = base64.StdEncoding.AppendEncode(pending, rest[:end])
		if rest = rest[end:]; len(rest) > 0 {
			flush()
		}
	}

	pending = append(pending, '"')
	pending = append(pending, after...)
	flush()
	return err
}

// escapeLineSeparators escapes the characters at which some readers split lines, as encoding/json does.
func escapeLineSeparators(quoted []byte) []byte {
	if !bytes.Contains(quoted, []byte("\xe2\x80")) { // both start so
		return quoted
	}

	quoted = bytes.ReplaceAll(quoted, []byte("\u2028"), []byte(`\u2028`))
	return bytes.ReplaceAll(quoted, []byte("\u2029"), []byte(`\u2029`))
}

// maxWithoutBodies exceeds the JSON of any list of messages, apart from their bodies. Another service may send no end.
const maxWithoutBodies = 16 << 20

var errTooLong = errors.New("the response is too long")

// ReadWithoutBodies reads JSON that contains messages. It returns their bodies in order, and the remaining JSON, in
// which each message is as WriteWithBody expects it. The caller must still check that this JSON is valid.
func ReadWithoutBodies(r io.Reader) (text []byte, bodies [][]byte, err error) {
	in := bufio.NewReaderSize(r, 64<<10)
	var size int      // the latest field of that name, which precedes a body
	var last []byte   // the latest string, with its quotes
	var lastStart int // its offset in text

	for {
		gapStart := len(text)
		gap, err := in.ReadSlice('"') // up to the next string
		text = append(text, gap...)
		if err == io.EOF {
			return text, bodies, nil
		}
		if err != nil {
			return nil, nil, err
		}

		// The string is the value of a field if only a colon separates it from the last one.
		var field string
		separator := bytes.TrimSpace(gap[:len(gap)-1])
		if len(separator) == 1 && separator[0] == ':' {
			field = string(last)
		} else if string(last) == `"size"` {
			size, _ = strconv.Atoi(string(bytes.Trim(separator, ":, ")))
		}

		switch field {
		case `"body"`:
			text = bytes.TrimRight(text[:lastStart], ", \r\n\t")
			last = nil
			err = readString(in, func([]byte) error { return nil })
		case `"body_base64"`:
			text = append(text[:lastStart], emptyBody...)
			last = nil
			var body []byte
			body, err = readBase64(in, size)
			bodies = append(bodies, body)
		default:
			lastStart = gapStart + len(gap) - 1
			err = readString(in, func(piece []byte) error {
				if text = append(text, piece...); len(text) > maxWithoutBodies {
					return errTooLong
				}
				return nil
			})
			text = append(text, '"')
			last = text[lastStart:]
		}
		if err != nil {
			return nil, nil, err
		}
	}
}

// readString reads the rest of a JSON string, and passes it to use in pieces, still escaped and without the quotes.
func readString(in *bufio.Reader, use func(piece []byte) error) error {
	escaping := false // the last byte is a backslash that begins an escape
	for {
		piece, err := in.ReadSlice('"')
		if err == io.EOF {
			return io.ErrUnexpectedEOF
		}
		if err != nil && err != bufio.ErrBufferFull {
			return err
		}

		atQuote := err == nil
		content := piece
		if atQuote {
			content = piece[:len(piece)-1]
		}

		// Backslashes escape each other in pairs, and their run may have begun in the previous piece.
		backslashes := len(content) - len(bytes.TrimRight(content, `\`))
		if backslashes == len(content) && escaping {
			backslashes++
		}
		escaping = backslashes%2 == 1

		if atQuote && !escaping {
			return use(content)
		}
		if err := use(piece); err != nil {
			return err
		}
		escaping = escaping && !atQuote
	}
}

// readBase64 reads and decodes the rest of a JSON string. size is the expected length of the result.
func readBase64(in *bufio.Reader, size int) ([]byte, error) {
	const maxSize = 1<<31 - 2
	body := make([]byte, 0, min(max(size, 0), maxSize)+1) // the caller can append a newline without a copy

	var encoded []byte // base64 decodes in groups of four characters, so some may wait for the next piece
	err := readString(in, func(piece []byte) (err error) {
		encoded = append(encoded, piece...)
		whole := len(encoded) - len(encoded)%4
		body, err = base64.StdEncoding.AppendDecode(body, encoded[:whole])
		encoded = append(encoded[:0], encoded[whole:]...)
		return err
	})
	if err == nil && len(encoded) > 0 {
		err = base64.CorruptInputError(base64.StdEncoding.EncodedLen(len(body)))
	}
	return body, err
}
