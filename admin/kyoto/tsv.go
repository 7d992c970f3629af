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

func decodeColumn(s string, codec byte) string {
	switch codec {
	case base64B:
		return decodeBase64(s)
	case quotedQ:
		return unescape(s, '=')
	case urlU:
		return unescape(s, '%')
	}
	return s
}

// decodeBase64 decodes s up to the first padding. It skips invalid bytes and drops incomplete trailing bits.
func decodeBase64(s string) string {
	s, _, _ = strings.Cut(s, "=")
	s = strings.Map(func(r rune) rune {
		switch {
		case 'A' <= r && r <= 'Z', 'a' <= r && r <= 'z', '0' <= r && r <= '9', r == '+', r == '/':
			return r
		}
		return -1
	}, s)
	if len(s)%4 == 1 {
		s = s[:len(s)-1]
	}
	out, err := base64.RawStdEncoding.DecodeString(s)
	if err != nil {
		panic(err) // unreachable: the alphabet and the length are valid
	}
	return string(out)
}

// unescape decodes URL encoding ("a%20b") if mark is '%', or quoted-printable ("a=20b") if it is '='. It keeps
// incomplete escapes and drops control bytes. In URL encoding, it also drops literal spaces and decodes '+' as a space.
func unescape(s string, mark byte) string {
	isURL := mark == '%'
	out := make([]byte, 0, len(s))
	for i := 0; i < len(s); i++ {
		if s[i] == mark && i+2 < len(s) {
			if decoded, err := hex.AppendDecode(out, []byte(s[i+1:i+3])); err == nil {
				out = decoded
				i += 2
				continue
			}
		}

		switch c := s[i]; {
		case isControl(c), isURL && c == ' ':
			continue
		case isURL && c == '+':
			out = append(out, ' ')
		default:
			out = append(out, c)
		}
	}
	return string(out)
}

func isControl(c byte) bool { return c < ' ' || c == 0x7f }

// decodeForm calls add for each pair of a query string or form. It never fails.
func decodeForm(add func(key, value string), form string) {
	for pair := range strings.FieldsFuncSeq(form, func(r rune) bool { return r == '&' || r == ';' }) {
		pair = strings.TrimLeft(pair, " \t\r\n")
		if pair == "" {
			continue
		}
		key, value, _ := strings.Cut(pair, "=")
		add(unescape(key, '%'), unescape(value, '%'))
	}
}

// mediaType splits a Content-Type into the type, in lower case, and the codec of its columns. A codec that we do not
// know is plain.
func mediaType(header string) (kind string, codec byte) {
	kind, rest, _ := strings.Cut(header, ";")
	for attribute := range strings.SplitSeq(rest, ";") {
		key, value, _ := strings.Cut(attribute, "=")
		if !strings.EqualFold(strings.TrimSpace(key), "colenc") {
			continue
		}
		switch strings.ToUpper(strings.Trim(strings.TrimSpace(value), `"`)) {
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
func chooseCodec(m map[string]string) byte {
	var estimate codecEstimate
	for key, value := range m {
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

// add adds the estimated size of s in base64 and in URL encoding, and notes whether s needs encoding at all. It looks
// only at the first maxPlain bytes. The estimates are inexact, but follow Kyoto Tycoon's, so that both choose the same
// encoding.
func (e *codecEstimate) add(s string) {
	if len(s) > maxPlain {
		s = s[:maxPlain]
		e.needsEncoding = true
	}
	e.base64Size += len(s)*6/4 + 3

	const unreservedMarks = "!*'()" // RFC 2396 allows these unescaped
	for _, c := range []byte(s) {
		if isControl(c) {
			e.needsEncoding = true
		}
		if isPlainURL(c) || strings.IndexByte(unreservedMarks, c) >= 0 {
			e.urlSize++
		} else {
			e.urlSize += len("%XX")
		}
	}
}

func isPlainURL(c byte) bool {
	return ('A' <= c && c <= 'Z') || ('a' <= c && c <= 'z') || ('0' <= c && c <= '9') || strings.IndexByte("_-.~", c) >= 0
}

// appendTSV appends the records of m, sorted by the bytes of the encoded key.
func appendTSV(dst []byte, m map[string]string, codec byte) []byte {
	encoded := make(map[string]string, len(m))
	for key, value := range m {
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

func encodeColumn(s string, codec byte) string {
	switch codec {
	case base64B:
		return base64.StdEncoding.EncodeToString([]byte(s))
	case urlU:
		return string(appendEscaped(nil, s))
	}
	return s
}

func appendEscaped(dst []byte, s string) []byte {
	const digits = "0123456789abcdef"
	for i := range len(s) {
		if c := s[i]; isPlainURL(c) {
			dst = append(dst, c)
		} else {
			dst = append(dst, '%', digits[c>>4], digits[c&15])
		}
	}
	return dst
}

// writeTSV responds with m. Clients match the end of the Content-Type, so colenc must come last.
func writeTSV(w http.ResponseWriter, code int, m map[string]string) {
	codec := chooseCodec(m)
	kind := tsvType
	if codec != plain {
		kind += "; colenc=" + string(rune(codec))
	}
	body := appendTSV(nil, m, codec)
	w.Header().Set("Content-Type", kind)
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(code)
	w.Write(body) // fails only if the client has disconnected
}
