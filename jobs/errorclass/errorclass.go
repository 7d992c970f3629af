// Package errorclass reduces an error message to its class, so that failures with one cause are counted together.
// Start reading at [Of].
package errorclass

import (
	"bytes"
	"hash/fnv"
	"strings"
)

// maxRunes is how many characters of an error determine its class.
const maxRunes = 200

// Of returns the error class of an error message, as a text and its nonzero hash. The text is the first line with
// numbers, IDs, paths and email addresses masked, so "user 17 not found" becomes "user ‹n› not found". Status codes and
// the hosts of URLs are kept.
//
// Of needs no lock. It avoids regular expressions because it often runs while other clients wait for the index.
func Of(message []byte) (text []byte, hash uint64) {
	line, _, _ := bytes.Cut(bytes.TrimSpace(message), []byte("\n"))
	line = firstRunes(line, maxRunes)
	line = bytes.TrimSpace(line)

	text = maskLine(line, true /* keepHosts */)
	return text, Hash(text)
}

// Hash returns the nonzero hash that identifies the error class with this text.
func Hash(text []byte) uint64 {
	hasher := fnv.New64a()
	hasher.Write(text)
	return max(1, hasher.Sum64())
}

// maskLine replaces the variable parts of an error's first line by placeholders, so that similar errors get the same
// text. For example, "user 17 not found in app/job.rb:9" becomes "user ‹n› not found in ‹path›". With keepHosts, the
// hosts of URLs stay readable.
func maskLine(line []byte, keepHosts bool) []byte {
	masked := make([]byte, 0, len(line)+16)
	for len(line) > 0 {
		if hostLen := hostEnd(line); hostLen > 0 && keepHosts {
			masked = appendMasked(masked, line[:hostLen]) // masks only the host's numbers
			masked, line = maskURLPath(masked, line[hostLen:])
		} else {
			masked, line = maskNextWord(masked, line)
		}
	}
	return masked
}

// maskURLPath appends a placeholder to dst if line, the text after a URL's host, starts with a path. rest is what
// remains of line.
func maskURLPath(dst, line []byte) (masked, rest []byte) {
	pathLen := prefixLen(line, isPathByte)
	if pathLen <= 1 { // no path, or just "/"
		return dst, line
	}
	return append(dst, "/‹path›"...), line[pathLen:]
}

// maskNextWord masks the first word of line, or a single byte if no word starts there, and appends it to dst, the text
// so far. rest is what remains of line.
func maskNextWord(dst, line []byte) (masked, rest []byte) {
	wordLen := max(1, prefixLen(line, isPathByte)) // a word consists of letters, digits and "/._-~"
	word := line[:wordLen]
	rest = line[wordLen:]
	domainLen := emailDomainLen(rest)

	switch {
	case isPathByte(word[0]) && domainLen > 0: // "word@domain"
		return append(dst, "‹address›"...), rest[domainLen:]
	case wordLen > 1 && bytes.IndexByte(word, '/') >= 0:
		return append(dst, "‹path›"...), skipLineNumber(rest)
	case isStatusCode(dst, line): // judged by the preceding text; kept because it tells errors apart
		dst = append(dst, word[:statusLen]...)
		return appendMasked(dst, word[statusLen:]), rest
	default:
		return appendMasked(dst, word), rest
	}
}

// skipLineNumber removes a leading line number, such as ":17", from the text after a path.
func skipLineNumber(afterPath []byte) []byte {
	if len(afterPath) < 2 || afterPath[0] != ':' {
		return afterPath
	}

	digits := prefixLen(afterPath[1:], isDigit)
	return afterPath[1+digits:]
}

// appendMasked appends word with its numbers and ids masked: digits, UUIDs, and hexadecimal words of eight or more
// characters with a digit.
func appendMasked(text, word []byte) []byte {
	for len(word) > 0 {
		partLen := max(1, prefixLen(word, isAlnum))
		part := word[:partLen]

		switch {
		case hasUUIDPrefix(word):
			partLen = uuidLen
			text = append(text, "‹n›"...)
		case isHexID(part):
			text = append(text, "‹n›"...)
		default:
			text = appendMaskingDigits(text, part)
		}

		word = word[partLen:]
	}
	return text
}

// appendMaskingDigits appends part with each run of digits masked.
func appendMaskingDigits(text, part []byte) []byte {
	for len(part) > 0 {
		if digits := prefixLen(part, isDigit); digits > 0 {
			text = append(text, "‹n›"...)
			part = part[digits:]
			continue
		}

		text = append(text, part[0])
		part = part[1:]
	}
	return text
}

// isHexID reports whether word looks like a hexadecimal ID, such as "3fa85f64". It must contain a decimal digit.
func isHexID(word []byte) bool {
	const minIDLen = 8
	if len(word) < minIDLen {
		return false
	}

	allHex := prefixLen(word, isHex) == len(word)
	return allHex && bytes.ContainsAny(word, "0123456789")
}

// hostEnd returns the offset in text at which a URL's host and port end. For "://example.com:80/path", that is the
// offset of "/path". It returns 0 if text does not start with "://" and a host, or if the URL has credentials.
func hostEnd(text []byte) int {
	host, ok := bytes.CutPrefix(text, []byte("://"))
	if !ok {
		return 0
	}

	authorityLen := prefixLen(host, func(char byte) bool { return char > ' ' && char != '/' })
	hasCredentials := bytes.IndexByte(host[:authorityLen], '@') >= 0
	if hasCredentials {
		return 0
	}

	rest := skipHostAndPort(host)
	if len(rest) == len(host) { // the host is empty
		return 0
	}
	return len(text) - len(rest)
}

// skipHostAndPort removes a host and port from the start of rest. Masked numbers count as part of them, so that masking
// a text twice changes nothing.
func skipHostAndPort(rest []byte) []byte {
	for len(rest) > 0 {
		if after, isMask := bytes.CutPrefix(rest, []byte("‹n›")); isMask {
			rest = after
			continue
		}

		inName := isPathByte(rest[0]) && rest[0] != '/'
		startsPort := len(rest) > 1 && rest[0] == ':' && isDigit(rest[1])
		if !inName && !startsPort {
			break
		}
		rest = rest[1:]
	}
	return rest
}

// maskHosts masks the hosts of URLs in the text of an error class.
func maskHosts(text []byte) []byte {
	if !bytes.Contains(text, []byte("://")) {
		return text
	}

	// Turn the placeholders back into sample values, so that each URL can be masked again as a whole.
	replacer := strings.NewReplacer("/‹path›", "/x", "‹n›", "0")
	sample := replacer.Replace(string(text))
	return maskLine([]byte(sample), false /* keepHosts */)
}

// emailDomainLen returns the length of the "@domain" part of an email address at the start of text, or 0 if there is
// none.
func emailDomainLen(text []byte) int {
	if len(text) < 2 || text[0] != '@' {
		return 0
	}

	domainLen := prefixLen(text[1:], isPathByte)
	if domainLen == 0 {
		return 0
	}
	return len("@") + domainLen
}

const uuidLen = 36

// hasUUIDPrefix reports whether word begins with a UUID, such as "123e4567-e89b-12d3-a456-426614174000".
func hasUUIDPrefix(word []byte) bool {
	if len(word) < uuidLen {
		return false
	}

	for i, char := range word[:uuidLen] {
		wantDash := i == 8 || i == 13 || i == 18 || i == 23
		if wantDash && char != '-' {
			return false
		}
		if !wantDash && !isHex(char) {
			return false
		}
	}

	return true
}

// prefixLen returns the number of leading bytes of text that satisfy the predicate.
func prefixLen(text []byte, matches func(c byte) bool) int {
	for i, c := range text {
		if !matches(c) {
			return i
		}
	}
	return len(text)
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

func isHex(c byte) bool {
	lower := c | 0x20 // turns an ASCII letter into lowercase
	return isDigit(c) || ('a' <= lower && lower <= 'f')
}

func isAlnum(c byte) bool {
	lower := c | 0x20 // turns an ASCII letter into lowercase
	return isDigit(c) || ('a' <= lower && lower <= 'z')
}

// isPathByte reports whether c counts as part of a file path or of the path of a URL.
func isPathByte(c byte) bool {
	switch c {
	case '/', '.', '_', '-', '~':
		return true
	default:
		return isAlnum(c)
	}
}

// firstRunes returns the first count characters of text.
func firstRunes(text []byte, count int) []byte {
	for i := range string(text) {
		count--
		if count < 0 {
			return text[:i]
		}
	}
	return text
}

// EarlierTexts returns the texts that earlier releases gave the group with this text, the newest first: they masked
// hosts, and before that status codes too. Stored dead letters keep these groups.
func EarlierTexts(text []byte) [2][]byte {
	text = maskHosts(text)
	return [2][]byte{text, MaskStatusCodes(text)}
}
