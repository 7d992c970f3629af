package jobinfo

import (
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Mask replaces a secret.
const Mask = "[masked]"

var (
	secretNames   = strings.Fields("passw secret token api_key private_key authorization credential cookie cvv cvc")
	defaultMasker = NewMasker(nil)
)

// Masker replaces the values whose names contain a secret's name, ignoring case and punctuation. A nil Masker knows the
// built-in names. It is safe for concurrent use.
type Masker struct {
	namesByFirstByte [256][]string // folded, by their first byte
	endings          []ending
	isFinalTrigram   [trigramCount]bool // the last trigram of each name
	bypassFilter     bool               // a name has no such trigram
	extra            *Masker            // knows only the names that are not built in; nil if there are none
}

// NewMasker returns a Masker for the built-in names and the extra ones. It ignores a name without a letter or digit.
func NewMasker(extra []string) *Masker {
	masker := maskerOf(slices.Concat(secretNames, extra))
	if len(extra) > 0 {
		masker.extra = maskerOf(extra)
	}
	return masker
}

// maskerOf returns a Masker for exactly these names, folded to lower-case letters and digits. It indexes each by its
// first byte for exact comparison, and by its ending for the fast filter in mayNameSecret.
func maskerOf(names []string) *Masker {
	masker := new(Masker)
	for _, name := range names {
		folded := appendFolded(nil, name)
		if len(folded) == 0 {
			continue
		}

		firstByte := folded[0]
		masker.namesByFirstByte[firstByte] = append(masker.namesByFirstByte[firstByte], string(folded))
		masker.addEnding(string(folded))
	}

	return masker
}

// tail is a hash of the last ASCII letters and digits of a text. Each contributes its five low bits, which ignores case.
type tail uint64

const trigramCount = 1 << 15 // the number of tails of three characters

// shiftIn returns the hash with char appended. It keeps only the low bits of char, in which "a" and "A" are equal.
func (t tail) shiftIn(char byte) tail {
	const bitsPerChar = 5
	const lowBits = 1<<bitsPerChar - 1
	return t<<bitsPerChar | tail(char&lowBits)
}

// ending is the tail of a name, and the bits that it occupies.
type ending struct{ tail, mask tail }

var alphanumericBytes = newByteSet(alphanumerics)

// addEnding registers a folded name with the filter that mayNameSecret uses.
func (m *Masker) addEnding(name string) {
	// Pack the name's last characters into an integer, and build a mask of the bits that they occupy.
	var nameEnding ending
	for _, char := range []byte(name) {
		nameEnding.tail = nameEnding.tail.shiftIn(char)
		nameEnding.mask = nameEnding.mask.shiftIn(0xff)
	}

	m.endings = append(m.endings, nameEnding)
	m.isFinalTrigram[nameEnding.tail%trigramCount] = true

	// The filter can detect only names of at least three characters, all ASCII.
	isASCII := alphanumericBytes.prefixLen(name) == len(name)
	if len(name) < 3 || !isASCII {
		m.bypassFilter = true
	}
}

// mayNameSecret reports whether text may contain a secret's name. It rules out most texts in one cheap pass, and can
// give false positives.
func (m *Masker) mayNameSecret(text string) bool {
	var recent tail // the latest letters and digits, packed into an integer
	for i := range len(text) {
		char := text[i]
		if !alphanumericBytes[char] {
			continue
		}
		recent = recent.shiftIn(char)

		// The low bits hold the last three characters. Looking those up usually saves the comparison.
		if m.isFinalTrigram[recent%trigramCount] && m.endsWithSecretName(recent) {
			return true
		}
	}

	// The loop misses very short or non-ASCII names, which set bypassFilter, and letters escaped as in \u0061.
	return m.bypassFilter || strings.Contains(text, `\u00`)
}

// endsWithSecretName reports whether textTail ends with the hash of a secret's name.
func (m *Masker) endsWithSecretName(textTail tail) bool {
	return slices.ContainsFunc(m.endings, func(name ending) bool { return textTail&name.mask == name.tail })
}

// FoldName returns a name as a Masker compares it. Names with the same result mask the same values.
func FoldName(name string) string { return string(appendFolded(nil, name)) }

// appendFolded appends the letters and digits of name in lower case.
func appendFolded(buf []byte, name string) []byte {
	for _, char := range name {
		switch {
		case 'a' <= char && char <= 'z', '0' <= char && char <= '9':
			buf = append(buf, byte(char))
		case unicode.IsLetter(char):
			buf = utf8.AppendRune(buf, unicode.ToLower(char))
		}
	}
	return buf
}

// isSecret reports whether name contains a secret's name, ignoring case and punctuation.
func (m *Masker) isSecret(name string) bool {
	if !m.mayNameSecret(name) {
		return false
	}

	folded := appendFolded(make([]byte, 0, 64), name)
	for i, char := range folded {
		for _, secret := range m.namesByFirstByte[char] {
			end := i + len(secret)
			if end <= len(folded) && string(folded[i:end]) == secret {
				return true
			}
		}
	}

	return false
}

// mustMask reports whether a member of parent must be masked: the application hides it, it has a secret's name, or it
// is the value of a record such as {"name": "password", "value": "S"}.
func (m *Masker) mustMask(parent *node, member field) bool {
	if member.value.secret || m.mustMaskByName(member) {
		return true
	}

	return isValueName(member.name) && m.isSecretRecord(parent)
}

// mustMaskByName reports whether a field's name marks it as a secret. A mail address under a name such as
// password_reset_email is exempt.
func (m *Masker) mustMaskByName(member field) bool {
	hasSecretName := member.name != "" && m.isSecret(member.name)
	return hasSecretName && !m.keepsAddress(member)
}

// replacement returns what is written in place of a secret. If the secret is an object with an email field, such as
// login credentials, that address stays visible. So do other addresses, unless the application or the operator hides it.
func (m *Masker) replacement(secret field) *node {
	var kept []field
	if email := secret.value.get("email"); strings.Contains(email.str(), "@") {
		kept = append(kept, field{name: "email", value: email})
	}

	hiddenByApp := secret.value.secret
	hiddenByAppOrOperator := hiddenByApp || m.isOperatorSecret(secret.name)
	if !hiddenByAppOrOperator {
		searchedCount := min(len(secret.value.fields), maxRecordFields)
		for _, member := range secret.value.fields[:searchedCount] {
			isOtherAddress := member.name != "email" && isAddress(member.value)
			if isOtherAddress && m.isAddressFieldName(member.name) {
				kept = append(kept, member)
			}
		}
	}

	masked := &node{text: Mask}
	if len(kept) == 0 {
		return masked
	}

	kept = append(kept, field{name: ellipsis, value: masked})
	return &node{kind: kindObject, fields: kept} // {email: "a@b.c", …: [masked]}
}
