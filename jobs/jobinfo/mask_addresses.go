package jobinfo

import (
	"regexp"
	"sync"
)

// A mail address stays visible under a name such as password_reset_email. Both the name and the value must say that it
// is an address, because a password can look like one.

const addressPattern = `[\pL\pN][\pL\pN._+'-]*@[\pL\pN-]+(?:\.[\pL\pN-]+)+`

var (
	addressName = regexp.MustCompile(`(?:(?i:mails?|address(?:es)?|recipients?|sender|(?:\b|_)to)|[a-z]To)\W*$`)
	address     = compileOnUse(`^` + addressPattern + `$`)

	// addressInText also accepts a serialized PHP string.
	addressInText = compileOnUse(`^(?:s:\d+:")?` + addressPattern + `(?:";|[)}])?$`)
)

// compileOnUse keeps a pattern with large Unicode classes from costing time and memory at startup.
func compileOnUse(pattern string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(pattern) })
}

// isOperatorSecret reports whether name contains one of the names that the operator has added. Those hide addresses too.
func (m *Masker) isOperatorSecret(name string) bool { return m.extra != nil && m.extra.isSecret(name) }

// isAddressFieldName reports whether a mail address may stay visible under this name, such as password_reset_email.
func (m *Masker) isAddressFieldName(name string) bool {
	if len(name) > maxTextName {
		return false
	}

	return addressName.MatchString(name) && !m.isOperatorSecret(name)
}

// keepsAddress reports whether member is an address that stays visible, or a list of them.
func (m *Masker) keepsAddress(member field) bool {
	if !member.value.is(kindList) {
		return isAddress(member.value) && m.isAddressFieldName(member.name)
	}
	if member.value.isShared() || !m.isAddressFieldName(member.name) {
		return false
	}

	for element := range member.value.allFields {
		if !isAddress(element.value) {
			return false
		}
	}
	return true
}

// keepsAddressInText reports whether a value in unparsed text is a mail address that stays visible. before is the text
// that ends with the value's name.
func (m *Masker) keepsAddressInText(before, value string) bool {
	_, name, _ := cutName(before)
	return m.isAddressFieldName(name) && addressInText().MatchString(value)
}

// isAddress reports whether n is a short, complete string that holds only a mail address.
func isAddress(n *node) bool {
	text := n.strIfComplete()
	return len(text) <= shortTextLen && address().MatchString(text)
}
