package jobinfo

import (
	"strings"
	"unicode/utf8"
)

// maxTextName is how far before a separator a name can start.
const maxTextName = 100

var (
	separatorStarts = newByteSet(":=;>%/, ")
	schemeEnds      = newByteSet(":")
	tokenBytes      = newByteSet(alphanumerics + "_-")
	nameBytes       = newByteSet(alphanumerics + "_-.[]%")
	spaces          = newByteSet(" \t\r\n")

	// These end a value that has no quotes.
	literalEnds   = newByteSet(",)]}\r\n")
	parameterEnds = newByteSet("& \t\r\n\"")
	headerEnds    = newByteSet("\r\n")
	authorityEnds = newByteSet("/? \t\r\n\"")
)

// Text masks the secrets in text of any format, which may be cut off. For example, it replaces the S in password=S with
// Mask. It recognizes a secret by its name, as JSON, forms, URLs, HTTP headers, XML and serialized PHP write it, and as
// Python, Ruby and PHP print it. It also masks the password in scheme://user:password@host.
func (m *Masker) Text(text string) string {
	if m == nil {
		m = defaultMasker
	}

	switch {
	case m.mayNameSecret(text):
		return m.maskAfterSeparators(text, separatorStarts)
	case mayHaveURLPassword(text): // without a secret's name, only a URL can hold a secret
		return m.maskAfterSeparators(text, schemeEnds)
	}
	return text
}

// maskAfterSeparators masks each secret in text that follows one of the separators.
func (m *Masker) maskAfterSeparators(text string, separators *byteSet) string {
	var masked []byte // the output for text[:copied]
	copied := 0       // also the end of the previous secret
	for scanFrom := 0; scanFrom < len(text); {
		separatorAt := scanFrom + separators.index(text[scanFrom:])
		if separatorAt == len(text) {
			break
		}
		scanFrom = separatorAt + 1

		start, end := m.secretAtSeparator(text, separatorAt, copied)
		if start >= end { // no secret here
			continue
		}

		// A secret that touches or overlaps the previous one shares its mask.
		if start > copied {
			masked = append(masked, text[copied:start]...)
			masked = append(masked, Mask...)
		}
		copied = max(copied, end)

		// Resume after the secret if its end is certain. After a mere comma or space, the masked text may be the next
		// secret's name, as "token:" is in `--password token: S`, so it is scanned too.
		endIsCertain := !commaOrSpace[text[separatorAt]]
		if endIsCertain {
			scanFrom = end
		}
	}

	if masked == nil {
		return text
	}
	return string(masked) + text[copied:]
}

// secretAtSeparator finds the secret that follows the separator text[i], such as the = of password=S. It returns the
// secret's range in text, or 0, 0 if there is none. previousEnd is where the previous secret ends.
func (m *Masker) secretAtSeparator(text string, i, previousEnd int) (start, end int) {
	// Secrets can overlap. In `--password token: S`, the space separates the first, "token:", whose colon starts
	// another.
	insideSecret := i < previousEnd
	if insideSecret && commaOrSpace[text[i]] {
		return 0, 0 // within a secret, only a clear separator such as = can start another
	}

	// The name precedes the separator, but cannot reach back into a secret that has already ended.
	nameFrom := max(0, i-maxTextName)
	if !insideSecret {
		nameFrom = max(nameFrom, previousEnd)
	}

	startOffset, endOffset := m.secretAfter(text, nameFrom, i) // relative to i
	if startOffset >= endOffset {
		return 0, 0
	}
	start = i + startOffset
	end = i + endOffset

	// An email address stays visible under a name such as password_reset_email.
	value := text[start:min(end, len(text))]
	if m.keepsAddressInText(text[nameFrom:i], value) {
		return 0, 0
	}
	return start, end
}

// secretAfter finds the secret that follows the separator text[i], such as the = of password=S. It looks for the
// secret's name at the end of text[nameFrom:i]. The range is relative to i, and is empty if there is no secret.
func (m *Masker) secretAfter(text string, nameFrom, i int) (start, end int) {
	before := text[nameFrom:i]
	rest := text[i:]
	separator := text[i]

	switch {
	case strings.HasPrefix(rest, "://"), strings.HasPrefix(rest, `:\/\/`): // https://user:S@host
		return urlPassword(rest)
	case commaOrSpace[separator]: // --password S, or ["password", "S"]
		return m.secretAfterLabel(before, rest)
	case separator == '%' && !strings.HasPrefix(rest, "%3D") && !strings.HasPrefix(rest, "%3d"):
		return 0, 0 // % separates only as an escaped =, as in password%3DS
	default:
		return m.secretAfterName(text, nameFrom, i)
	}
}

// secretAfterName finds the value of a name-value pair such as password=S, if the name marks it as a secret. text[i] is
// the separator, and the name is at the end of text[nameFrom:i]. The range is relative to i, and is empty if there is
// no secret.
func (m *Masker) secretAfterName(text string, nameFrom, i int) (start, end int) {
	before := text[nameFrom:i]
	rest := text[i:]
	if text[i] == '/' {
		before = strings.TrimRight(before, `\`) // PHP escapes the slashes in JSON, as in \/reset-password\/S
	}

	beforeName, name, isQuoted := cutName(before)
	isSecret := m.isSecret(name)
	if !isSecret && isValueName(name) {
		// Another field may hold the name, as in {"name":"password","value":"S"}.
		earlierFields := text[max(0, i-maxTextName):i]
		isSecret = m.inSecretRecord(earlierFields, rest)
	}
	if !isSecret {
		return 0, 0
	}

	return namedValueRange(beforeName, name, rest, isQuoted)
}

// namedValueRange finds the value of a name-value pair in a text that has been split around the name. For example,
// "/login?password=S&a=1" is passed as "/login?", "password" and "=S&a=1". The value, S in all examples, is
// afterName[start:end]. The result is 0, 0 if the pair has no known format.
func namedValueRange(beforeName, name, afterName string, nameIsQuoted bool) (start, end int) {
	switch {
	case afterName[0] == '/': // /reset-password/S
		return pathToken(afterName)
	case afterName[0] == '%': // password%3DS
		return valueRange(afterName, len("%3D"), parameterEnds)
	case afterName[0] == '>' && strings.HasSuffix(beforeName, "<"): // <password>S</password>
		return elementRange(afterName, name)
	case afterName[0] == ';' && nameIsQuoted: // s:8:"password";s:1:"S";
		return serializedRange(afterName)
	case strings.HasPrefix(afterName, "=>"): // "password"=>"S"
		return valueRange(afterName, len("=>"), literalEnds)
	case afterName[0] == '=': // password=S
		return valueRange(afterName, len("="), parameterEnds)
	case afterName[0] == ':' && nameIsQuoted: // "password":"S"
		return valueRange(afterName, len(":"), literalEnds)
	case afterName[0] == ':' && !isClassOrFileName(beforeName, name, afterName): // Authorization: S
		return valueRange(afterName, len(":"), headerEnds)
	}
	return 0, 0
}

// cutName splits text into the name at its end and the text before that name. isQuoted is true if the name was quoted.
func cutName(text string) (beforeName, name string, isQuoted bool) {
	text = strings.TrimRight(text, " ")

	last := len(text) - 1
	endsWithQuote := last > 0 && (text[last] == '"' || text[last] == '\'')
	if endsWithQuote {
		start := strings.LastIndexByte(text[:last], text[last]) + 1
		name = text[start:last]
		name = name[strings.LastIndexByte(name, 0)+1:] // PHP puts the class before a private property
		return text[:start], unescape(name), true
	}

	text = strings.TrimSuffix(text, " provided") // as in "Incorrect API key provided"
	start := nameStart(text)
	if strings.EqualFold(text[start:], "key") { // as in "API key"
		start = nameStart(strings.TrimSuffix(text[:start], " "))
	}

	return text[:start], text[start:], false
}

// nameStart returns the offset of the unquoted name at the end of text, such as 7 for "/login?password".
func nameStart(text string) int {
	start := len(text)
	for start > 0 {
		char := text[start-1]
		isASCII := char < utf8.RuneSelf
		if isASCII && !nameBytes[char] {
			break
		}
		start--
	}

	return start
}

// isClassOrFileName reports whether a name before a colon is that of a class or file, as in "TokenError: expired" or
// "token.rb:12". afterName starts with the colon.
func isClassOrFileName(beforeName, name, afterName string) bool {
	hasScopeOperator := strings.HasPrefix(afterName, "::") || strings.HasSuffix(beforeName, "::")
	if hasScopeOperator {
		return true
	}

	inPHPNamespace := strings.HasSuffix(beforeName, `\`) && !isSpaceEscape(`\`+name) // App\Token, but not \ntoken
	isErrorClass := strings.HasSuffix(name, "Error") || strings.HasSuffix(name, "Exception")
	if inPHPNamespace || isErrorClass {
		return true
	}

	inDirectory := strings.HasSuffix(beforeName, "/")
	hasLineNumber := strings.Contains(name, ".") && digits.prefixLen(afterName[1:]) > 0
	return inDirectory || hasLineNumber
}

// valueRange returns the range of the value that starts at the offset from. For a string, that is the text between its
// quotes. Any other value extends to the first byte of ends that is outside brackets.
func valueRange(text string, from int, ends *byteSet) (start, end int) {
	start = from + spaces.prefixLen(text[from:])
	if rest, length, ok := cutOpeningQuote(text[start:]); ok {
		start = len(text) - len(rest)
		return start, start + length
	}

	return start, start + unquotedValueLen(text[start:], ends)
}

// cutOpeningQuote reports whether value starts with a string, whose contents are then rest[:length]. The quotes may be
// escaped, as in \"S\", if the string lies inside another.
func cutOpeningQuote(value string) (rest string, length int, ok bool) {
	value = strings.TrimPrefix(value, "b") // Python's bytes
	fromQuote := strings.TrimLeft(value, `\`)
	isString := fromQuote != "" && (fromQuote[0] == '"' || fromQuote[0] == '\'')
	if !isString {
		return "", 0, false
	}

	backslashes := len(value) - len(fromQuote)
	quote := fromQuote[0]
	rest = fromQuote[1:]
	return rest, closingNestedQuote(rest, quote, backslashes), true
}

// unquotedValueLen returns the length of text up to the first byte of ends that is outside brackets.
func unquotedValueLen(text string, ends *byteSet) int {
	// The space after an authentication scheme does not end the value.
	end := 0
	for _, scheme := range []string{"Bearer ", "Basic "} {
		if strings.HasPrefix(text, scheme) {
			end += len(scheme)
		}
	}

	for ; end < len(text) && !ends[text[end]]; end++ {
		switch text[end] {
		case '(', '[', '{':
			end += 1 + closingBracket(text[end+1:]) // skip to the matching bracket
		}
	}

	return min(end, len(text))
}

// serializedRange returns the range of the serialized PHP value after the semicolon with which text starts.
func serializedRange(text string) (start, end int) {
	hasTypeTag := len(text) >= 3 && text[2] == ':' // as in `;s:`
	if !hasTypeTag {
		return 0, 0
	}

	start = len(";")
	parser := phpParser{rest: text[start:]}
	parser.readValue(0)
	if parser.failed { // it is cut off or escaped, so its end is unknown
		return start, len(text)
	}

	return start, len(text) - len(parser.rest)
}

// elementRange returns the range of an XML element's content. text starts with the > of its opening tag.
func elementRange(text, name string) (start, end int) {
	beforeClosingTag, _, _ := strings.Cut(text, "</"+name)
	return len(">"), len(beforeClosingTag)
}

// minPathToken is longer than a word or a numeric ID. Symfony's reset tokens have 40 characters, and Laravel's 64.
const minPathToken = 32

// pathToken returns the range of a token in the next two segments of a path, as in /reset-password/TOKEN and /password/reset/TOKEN.
func pathToken(path string) (start, end int) {
	for range 2 {
		// Continue after the previous segment. JSON may escape the slash as \/.
		rest := strings.TrimLeft(path[end:], `\`)
		afterSlash, ok := strings.CutPrefix(rest, "/")
		if !ok {
			break
		}

		start = len(path) - len(afterSlash)
		end = start + tokenBytes.prefixLen(afterSlash)
		isCutOff := strings.HasPrefix(path[end:], ellipsis) // it may have been long enough
		if end-start >= minPathToken || isCutOff {
			return start, end
		}
	}

	return 0, 0
}

// mayHaveURLPassword cheaply reports whether text may contain a URL such as https://user:password@host. If the URL is
// cut off, an ellipsis may stand in for the @.
func mayHaveURLPassword(text string) bool {
	_, afterSlash, _ := strings.Cut(text, "/")
	return strings.Contains(afterSlash, "@") || strings.Contains(afterSlash, ellipsis)
}

// urlPassword returns the range of S in a url such as "://user:S@host", whose slashes may be escaped. If there is no
// password, end is at most start.
func urlPassword(url string) (start, end int) {
	rest := strings.TrimLeft(url[len(":"):], `\/`)
	authority := rest[:authorityEnds.index(rest)]
	colon := strings.IndexByte(authority, ':')
	if colon < 0 {
		return 0, 0
	}

	// The password ends at the @, or at the ellipsis of a URL that is cut off. With neither, the colon precedes a port.
	atSign := strings.LastIndexByte(authority, '@')
	cutOffAt := strings.Index(authority, ellipsis)

	authorityStart := len(url) - len(rest)
	start = authorityStart + colon + 1
	end = authorityStart + max(atSign, cutOffAt)
	return start, end
}
