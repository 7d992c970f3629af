package jobinfo

import (
	"regexp"
	"slices"
	"strings"
)

// A label is a secret's name that stands beside its value, without a separator such as = or a colon:
//
//	["Authorization", "S"]               a pair
//	{"name": "password", "value": "S"}   a record, which can also be an HTML tag
//	--password S                         an option
//	token 'S'                            a word before a quoted value

// maxRecordFields is how many fields of a record are searched for its label.
const maxRecordFields = 16

var (
	recordLabel  = regexp.MustCompile(`(?i)\b(?:name|key)[\\"' ]*(?:=>|[:=])[\\"' ]*([^\\"',=]+)`)
	recordEnds   = newByteSet("{}<")
	commaOrSpace = newByteSet(", ")
	stringEnd    = regexp.MustCompile(`\\*"[,\]}]`)
)

// isValueName reports whether name is "value", ignoring case. Another field may label such a field as a secret.
func isValueName(name string) bool {
	return len(name) == len("value") && strings.EqualFold(name, "value")
}

// isOption reports whether text looks like a command-line option, such as --password.
func isOption(text string) bool { return strings.HasPrefix(text, "-") }

// labelsNextElement reports whether an element of a list marks the next one as a secret. It must be an option or the
// first of a pair. A sentence or a mail address is not a label.
func (m *Masker) labelsNextElement(element string, isPair bool) bool {
	canBeLabel := isPair || isOption(element)
	if !canBeLabel || len(element) > maxTextName {
		return false
	}

	beforeName, name, _ := cutName(element)
	return beforeName == "" && m.isSecret(name)
}

// followsLabel reports whether member is an element of a list, and the previous one, which may be nil, marks it as a
// secret.
func (m *Masker) followsLabel(member field, previous *node, isPair bool) bool {
	isListElement := member.name == ""
	return isListElement && m.labelsNextElement(previous.str(), isPair)
}

// isSecretRecord reports whether record has a field "name" or "key" whose value is a secret's name.
func (m *Masker) isSecretRecord(record *node) bool {
	namesSecret := func(member field) bool {
		isLabel := strings.EqualFold(member.name, "name") || strings.EqualFold(member.name, "key")
		if !isLabel {
			return false
		}

		label := shorten(member.value.str(), maxTextName)
		return m.isSecret(label)
	}

	searchedCount := min(len(record.fields), maxRecordFields)
	return slices.ContainsFunc(record.fields[:searchedCount], namesSecret)
}

// inSecretRecord reports whether a field is in an object or HTML tag that names a secret, as "value" is in
// {"name":"password","value":"S"}. before and after are the text around the field's separator. The record extends to
// the nearest brace or < on each side.
func (m *Masker) inSecretRecord(before, after string) bool {
	const maxLookahead = 2 * maxTextName
	after = after[:min(len(after), maxLookahead)]

	recordStart := strings.LastIndexAny(before, "{}<") + 1
	recordEnd := recordEnds.index(after)
	record := before[recordStart:] + after[:recordEnd]
	if !m.mayNameSecret(record) {
		return false
	}

	labels := recordLabel.FindAllStringSubmatch(record, -1)
	return slices.ContainsFunc(labels, func(match []string) bool { return m.isSecret(match[1]) })
}

// secretAfterLabel finds a secret that follows its label, a name such as "password", after only a comma or a space, as
// in `--password S`. before is the text up to that delimiter, and rest starts with it. The secret is rest[start:end],
// which is empty if there is none.
func (m *Masker) secretAfterLabel(before, rest string) (start, end int) {
	if strings.HasSuffix(before, " ") {
		return 0, 0 // only the delimiter directly after the label counts
	}

	beforeLabel, label, isQuoted := cutName(before)
	if !m.isSecret(label) {
		return 0, 0
	}

	delimiter := rest[0]
	value := rest[1:]
	value = value[spaces.prefixLen(value):]
	if !startsLabeledValue(label, value) {
		return 0, 0 // no value comes next, as in `--password --verbose`
	}

	switch {
	case delimiter == ',' && isQuoted: // ["Authorization", "S"]
		return m.secretInList(beforeLabel, label, rest)
	case delimiter == ' ' && isOption(label): // --password S
		return optionValue(rest)
	case delimiter == ' ' && !isQuoted && opensString(value): // password 'S'
		return m.quotedSecretRange(rest)
	}
	return 0, 0
}

// secretInList finds the secret in the list element after label. The label must be the list's first element, as in
// ["Authorization", "S"], or an option, as in ["login", "--password", "S"]. rest starts at the comma after the label.
// The secret is rest[start:end], which is empty if there is none.
func (m *Masker) secretInList(beforeLabel, label, rest string) (start, end int) {
	bareLabel := strings.TrimRight(label, `\`) // the quotes may be escaped, as in [\"Authorization\", \"S\"]
	if !m.labelsNextElement(bareLabel, isFirstInList(beforeLabel)) {
		return 0, 0
	}

	return elementAfter(label, rest)
}

// startsLabeledValue reports whether the text after a label starts with a value, not a separator or another option.
func startsLabeledValue(label, text string) bool {
	if text == "" || strings.IndexByte("-=:", text[0]) >= 0 {
		return false
	}
	if !isOption(label) {
		return true
	}

	afterQuotes := strings.TrimLeft(text, `\"'`)
	isNextOption := strings.HasPrefix(afterQuotes, "--")
	return !isNextOption
}

// quotedSecretRange returns the range of S in rest, which is the ` 'S'` of `token 'S'`. The range is empty if the
// quoted text is itself a secret's name with a value, as in `secret 'api_key': S`.
func (m *Masker) quotedSecretRange(rest string) (start, end int) {
	start, end = valueRange(rest, len(" "), spaces)

	const lookahead = 8 // bytes, for the closing quote, its escapes and spaces
	following := rest[end:min(len(rest), end+lookahead)]
	afterQuote := strings.TrimLeft(following, `\"' `)
	isName := strings.HasPrefix(afterQuote, ":") || strings.HasPrefix(afterQuote, "=")
	if isName && m.isSecret(rest[start:end]) {
		return 0, 0
	}

	return start, end
}

// isFirstInList reports whether the quoted name after beforeName starts a list, as in ["password", "S"].
func isFirstInList(beforeName string) bool {
	beforeName = strings.TrimRight(beforeName, "\"'\\b \t\r\n") // the opening quote, and the b of Python's bytes
	return strings.HasSuffix(beforeName, "[") || strings.HasSuffix(beforeName, "(")
}

// optionValue returns the range of S in rest, which is the ` S` of `mysql --password S`.
func optionValue(rest string) (start, end int) {
	start, end = valueRange(rest, len(" "), spaces)
	isQuoted := !spaces[rest[start-1]] // the range excludes the quotes
	isBracketed := strings.IndexAny(rest[start:end], "{[") == 0
	if isQuoted || isBracketed {
		return start, end
	}

	// The command may be in a JSON string, as in {"run":"mysql --password S"}. Stop at that string's end.
	if match := stringEnd.FindStringIndex(rest[start:end]); match != nil {
		end = start + match[0]
	}
	return start, end
}

// elementAfter returns the range in rest of the list element that follows a label. rest starts with the comma between
// them. Unless the label is an option, the list must be a pair, or else the range is empty.
func elementAfter(label, rest string) (start, end int) {
	start, end = valueRange(rest, len(","), literalEnds)
	if isOption(label) {
		return start, end
	}

	afterElement := strings.TrimLeft(rest[end:], `\"' `)
	hasThirdElement := strings.HasPrefix(afterElement, ",")
	if hasThirdElement {
		return 0, 0
	}

	return start, end
}

// opensString reports whether text starts with a quote that does not appear to close a string.
func opensString(text string) bool {
	text = strings.TrimLeft(text, `\`)
	if len(text) < 2 {
		return false
	}

	startsWithQuote := text[0] == '"' || text[0] == '\''
	closesString := literalEnds[text[1]] // as in `",` or `"]`
	return startsWithQuote && !closesString
}
