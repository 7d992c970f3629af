package jobinfo

import (
	"cmp"
	"slices"
	"strings"
	"unicode/utf8"
)

// abbreviateMail reduces an object of Symfony's Mime component to what the application has put in it, such as a Subject
// header to its text. A search for a number would otherwise match Symfony's internals, such as each header's maximum
// line length. It reports whether it knows the class.
func abbreviateMail(object *node) bool {
	// object.text is the object's class. Clearing it displays the object without that name.
	class := strings.TrimPrefix(object.text, `Symfony\Component\Mime\`)
	switch {
	case class == "Email":
		object.fields = emailFields(object)
	case class == `Symfony\Bridge\Twig\Mime\TemplatedEmail`:
		object.fields = templatedEmailFields(object)
	case class == `Symfony\Bridge\Twig\Mime\NotificationEmail` && len(object.fields) > 1:
		// It is serialized as [options, …, the fields of its parent class TemplatedEmail].
		inherited := templatedEmailFields(object.element(len(object.fields) - 1))
		options := object.element(0)
		object.fields = append(inherited, field{name: "options", value: options})
	case class == "Address":
		object.text = ""
	case class == `Header\Headers` && !object.get("headers").isShared():
		// Unwrap the header list. If several objects referred to it, doing so for each would take quadratic time.
		object.text = ""
		object.fields = object.get("headers").members()
	case strings.HasPrefix(class, `Header\`):
		replaceHeaderWithValue(object)
	case strings.HasPrefix(class, `Part\`):
		hideBinaryBody(object)
	default:
		return false
	}

	return true
}

// replaceHeaderWithValue overwrites the mail header n with its value, whose property depends on the header's class. A
// value that PHP back-references share is wrapped in a list, to avoid a copy for each. Otherwise a truncated header
// stays, so that it remains marked as truncated.
func replaceHeaderWithValue(n *node) {
	value := cmp.Or(n.get("addresses"), n.get("address"), n.get("value"), n.get("ids"), n.get("dateTime"))
	if value.isShared() { // false for nil
		*n = node{kind: kindList, fields: []field{{value: value}}, truncated: n.truncated}
	} else if value != nil && !n.truncated {
		*n = *value
	}
}

// hideBinaryBody replaces the body of a MIME part with a placeholder, unless it is text.
func hideBinaryBody(part *node) {
	ownBody := part.get("body")
	inheritedBody := part.get("_parent").element(0)

	for _, body := range []*node{ownBody, inheritedBody} {
		if !body.isShared() && !utf8.ValidString(body.str()) { // a large binary file contains every short word
			*body = node{text: "(binary)"}
		}
	}
}

// element returns the value of the field with the index i, or nil. If PHP references share n, it marks that value as
// shared too, since every reference reaches it. Code that abbreviates values relies on that mark.
func (n *node) element(i int) *node {
	element := n.at(i)
	if element != nil && n.shared {
		element.shared = true
	}
	return element
}

// emailFields returns the headers and content of a Symfony Email as named fields.
func emailFields(email *node) []field {
	// PHP serializes an Email as [text, textCharset, html, htmlCharset, attachments, message], and that message as
	// [headers, body].
	const textIndex, htmlIndex, attachmentsIndex, messageIndex = 0, 2, 4, 5
	const headersIndex, bodyIndex = 0, 1

	message := email.element(messageIndex)
	content := []field{
		{name: "text", value: email.element(textIndex)},
		{name: "html", value: email.element(htmlIndex)},
		{name: "attachments", value: email.element(attachmentsIndex)},
		{name: "body", value: message.element(bodyIndex)},
	}

	// Each header becomes a field, unless copying them is costly: there are many, or other mails refer to them too.
	headersNode := message.element(headersIndex)
	headers := headersNode.members()
	if len(headers) > maxArguments || headersNode.isShared() {
		headers = []field{{name: "headers", value: headersNode}}
	}

	fields := slices.Concat(headers, nonEmptyFields(content))

	// The attachments and the values of each header are lists. Show any list of one item as just that item.
	for i, member := range fields {
		if member.value.is(kindList) && len(member.value.fields) == 1 {
			fields[i].value = member.value.element(0)
		}
	}
	return fields
}

// templatedEmailFields returns the headers, content and templates of a Symfony TemplatedEmail as named fields.
func templatedEmailFields(email *node) []field {
	// TemplatedEmail::__serialize() lists its own three properties, and then those of its parent class Email.
	own := []field{
		{name: "htmlTemplate", value: email.element(0)},
		{name: "textTemplate", value: email.element(1)},
		{name: "context", value: email.element(2)},
	}
	inherited := emailFields(email.element(3))

	return append(inherited, nonEmptyFields(own)...)
}

func nonEmptyFields(fields []field) []field {
	return without(fields, func(member field) bool { return member.value == nil || member.value.empty() })
}
