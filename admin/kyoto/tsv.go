package kyoto

import (
	"encoding/base64"
	"encoding/hex"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// Kyoto Tycoon's map of strings as text:
//
//	key TAB value LF
//	…
//
// Both columns use the same encoding, which the colenc attribute of the media type names.
const (
	plain   = byte(0)
	base64B = byte('B') // standard alphabet, padded
	quotedQ = byte('Q') // quoted-printable: =XX; read, never written
	urlU    = byte('U') // %xx, lower case, all but A-Z a-z 0-9 _ - . ~
)

const (
	tsvType  = "text/tab-separated-values"
	formType = "application/x-www-form-urlencoded"
)

// maxPlain is the longest key or value that is sent plain, in bytes.
const maxPlain = 255

// decodeTSV passes the records of body to add. It never fails: it skips lines without a tab, and keeps or drops bytes
// that it cannot decode. Lines may end in CR LF, and the last needs no terminator. An unencoded value may contain tabs.
func decodeTSV(add func(key, value string), body string, codec byte) {
	for line := range strings.SplitSeq(body, "\n") {
		key, value, ok := strings.Cut(strings.TrimSuffix(line, "\r"), "\t")
		if ok {
			add(decodeColumn(key, codec), decodeColumn(value, codec))
		}
	}
}

// decodeColumn decodes a key or value of a TSV record. With the codec plain, it returns text unchanged.
func decodeColumn(text string, codec byte) string {
	switch codec {
	case base64B:
		return decodeBase64(text)
	case quotedQ:
		return unescape(text, '=')
	case urlU:
		return unescape(text, '%')
	}
	return text
}

// decodeBase64 decodes text up to the first padding. It skips invalid bytes and drops incomplete trailing bits.
func decodeBase64(text string) string {
	text, _, _ = strings.Cut(text, "=")
	text = strings.Map(func(char rune) rune {
		isLetter := ('A' <= char && char <= 'Z') || ('a' <= char && char <= 'z')
		isDigit := '0' <= char && char <= '9'
		isSymbol := char == '+' || char == '/'
		if isLetter || isDigit || isSymbol {
			return char
		}
		return -1 // drops the character
	}, text)

	// Base64 comes in groups of four characters. A single leftover one has 6 bits, too few for a byte.
	if len(text)%4 == 1 {
		text = text[:len(text)-1]
	}

	decoded, err := base64.RawStdEncoding.DecodeString(text)
	if err != nil {
		panic(err) // unreachable: the alphabet and the length are valid
	}
	return string(decoded)
}

// unescape decodes URL encoding ("a%20b") if mark is '%', or quoted-printable ("a=20b") if it is '='. It keeps
// incomplete escapes and drops control bytes. In URL encoding, it also drops literal spaces and decodes '+' as a space.
func unescape(text string, mark byte) string {
	isURL := mark == '%'
	out := make([]byte, 0, len(text))
	for i := 0; i < len(text); i++ {
		// An escape is the mark followed by two hex digits.
		if text[i] == mark && i+2 < len(text) {
			if decoded, err := hex.AppendDecode(out, []byte(text[i+1:i+3])); err == nil {
				out = decoded
				i += 2
				continue
			}
		}

		switch char := text[i]; {
		case isControl(char), isURL && char == ' ':
			continue
		case isURL && char == '+':
			out = append(out, ' ')
		default:
			out = append(out, char)
		}
	}
	return string(out)
}

// isControl reports whether char is an ASCII control character, including DEL (0x7f).
func isControl(char byte) bool { return char < ' ' || char == 0x7f }

// decodeForm calls add for each pair of a query string or form. It never fails.
func decodeForm(add func(key, value string), form string) {
	isSeparator := func(char rune) bool { return char == '&' || char == ';' }

	for pair := range strings.FieldsFuncSeq(form, isSeparator) {
		pair = strings.TrimLeft(pair, " \t\r\n")
		if pair == "" {
			continue
		}

		key, value, _ := strings.Cut(pair, "=")
		add(unescape(key, '%'), unescape(value, '%'))
	}
}

// mediaType splits a Content-Type, such as "text/tab-separated-values; colenc=B", into the type, in lower case, and the
// codec of its columns. A missing or unknown codec means plain.
func mediaType(header string) (kind string, codec byte) {
	kind, rest, _ := strings.Cut(header, ";")
	for attribute := range strings.SplitSeq(rest, ";") {
		key, value, _ := strings.Cut(attribute, "=")
		if !strings.EqualFold(strings.TrimSpace(key), "colenc") {
			continue
		}

		unquoted := strings.Trim(strings.TrimSpace(value), `"`)
		switch strings.ToUpper(unquoted) {
		case "B":
			codec = base64B
		case "Q":
			codec = quotedQ
		case "U":
			codec = urlU
		}
	}

	return strings.ToLower(strings.TrimSpace(kind)), codec
}

// chooseCodec picks an encoding as Kyoto Tycoon does. It returns plain unless a key or value exceeds 255 bytes or has a
// control byte. Otherwise it picks the shorter of base64 and percent-encoding, estimated from the first 255 bytes of
// each string.
func chooseCodec(records map[string]string) byte {
	var estimate codecEstimate
	for key, value := range records {
		estimate.add(key)
		estimate.add(value)
	}

	switch {
	case !estimate.needsEncoding:
		return plain
	case estimate.base64Size < estimate.urlSize:
		return base64B
	}
	return urlU
}

// codecEstimate adds up the sizes of strings in each encoding.
type codecEstimate struct {
	needsEncoding       bool
	base64Size, urlSize int
}

// add adds the estimated size of text in base64 and in URL encoding, and notes whether text needs encoding at all. It
// looks only at the first maxPlain bytes. The estimates are inexact, but follow Kyoto Tycoon's, so that both choose the
// same encoding.
func (e *codecEstimate) add(text string) {
	if len(text) > maxPlain {
		text = text[:maxPlain]
		e.needsEncoding = true
	}
	e.base64Size += len(text)*6/4 + 3

	const unreservedMarks = "!*'()" // RFC 2396 allows these unescaped
	for _, char := range []byte(text) {
		if isControl(char) {
			e.needsEncoding = true
		}
		if isUnreservedInURL(char) || strings.IndexByte(unreservedMarks, char) >= 0 {
			e.urlSize++
		} else {
			e.urlSize += len("%XX")
		}
	}
}

// isUnreservedInURL reports whether URL encoding leaves char unescaped.
func isUnreservedInURL(char byte) bool {
	isLetter := ('A' <= char && char <= 'Z') || ('a' <= char && char <= 'z')
	isDigit := '0' <= char && char <= '9'
	return isLetter || isDigit || strings.IndexByte("_-.~", char) >= 0
}

// appendTSV appends each record to dst as a line "key TAB value", sorted by the bytes of the encoded key.
func appendTSV(dst []byte, records map[string]string, codec byte) []byte {
	encoded := make(map[string]string, len(records))
	for key, value := range records {
		encoded[encodeColumn(key, codec)] = encodeColumn(value, codec)
	}

	for _, key := range slices.Sorted(maps.Keys(encoded)) {
		dst = append(dst, key...)
		dst = append(dst, '\t')
		dst = append(dst, encoded[key]...)
		dst = append(dst, '\n')
	}
	return dst
}

// encodeColumn encodes a key or value of a TSV record in base64 or URL encoding. Other codecs leave it unchanged.
func encodeColumn(text string, codec byte) string {
	switch codec {
	case base64B:
		return base64.StdEncoding.EncodeToString([]byte(text))
	case urlU:
		return string(appendEscaped(nil, text))
	}
	return text
}

// appendEscaped appends text to dst in URL encoding. For example, "a/b" becomes "a%2fb".
func appendEscaped(dst []byte, text string) []byte {
	const hexDigits = "0123456789abcdef"

	for i := range len(text) {
		char := text[i]
		if isUnreservedInURL(char) {
			dst = append(dst, char)
		} else {
			dst = append(dst, '%', hexDigits[char>>4], hexDigits[char&15])
		}
	}
	return dst
}

// writeTSV sends records as a response of tab-separated values, encoded if necessary. Clients match the end of the
// Content-Type, so colenc must come last.
func writeTSV(w http.ResponseWriter, code int, records map[string]string) {
	codec := chooseCodec(records)
	contentType := tsvType
	if codec != plain {
		contentType += "; colenc=" + string(rune(codec))
	}
	body := appendTSV(nil, records, codec)

	w.Header().Set("Content-Type", contentType)
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(code)
	w.Write(body) // fails only if the client has disconnected
}
