package jobinfo

import (
	"cmp"
	"slices"
	"strings"
	"unicode/utf8"
)

// abbreviateMail reduces an object of Symfony's Mime component to what the application has put in it, with the headers first.
// A search for a number would otherwise match the indexes and line lengths in every mail. It reports whether it knows the class.
func abbreviateMail(n *node) bool {
	switch class := strings.TrimPrefix(n.text, `Symfony\Component\Mime\`); {
	case class == "Email":
		n.fields = emailFields(n)
	case class == `Symfony\Bridge\Twig\Mime\TemplatedEmail`:
		n.fields = templatedEmailFields(n)
	case class == `Symfony\Bridge\Twig\Mime\NotificationEmail` && len(n.fields) > 1:
		n.fields = append(templatedEmailFields(n.at(len(n.fields)-1)), field{"options", n.at(0)})
	case class == "Address":
		n.text = ""
	case class == `Header\Headers` && !n.get("headers").isShared():
		n.text = ""
		n.fields = n.get("headers").members()
	case strings.HasPrefix(class, `Header\`):
		value := cmp.Or(n.get("addresses"), n.get("address"), n.get("value"), n.get("ids"), n.get("dateTime"))
		if value.isShared() {
			*n = node{kind: list, fields: []field{{value: value}}, partial: n.partial}
		} else if value != nil && !n.partial {
			*n = *value
		}
	case strings.HasPrefix(class, `Part\`):
		for _, body := range []*node{n.get("body"), n.get("_parent").at(0)} {
			if !body.isShared() && !utf8.ValidString(body.str()) { // a large binary file contains every short word
				*body = node{text: "(binary)"}
			}
		}
	default:
		return false
	}
	return true
}

// emailFields names the elements of Email::__serialize().
func emailFields(email *node) []field {
	message := email.at(5)
	content := []field{{"text", email.at(0)}, {"html", email.at(2)}, {"attachments", email.at(4)}, {"body", message.at(1)}}
	headers := message.at(0).members()
	if len(headers) > maxArguments { // too many to copy, if many mails share them
		headers = []field{{"headers", message.at(0)}}
	}
	fields := slices.Concat(headers, present(content))
	for i, f := range fields {
		if f.value.is(list) && len(f.value.fields) == 1 { // a header can be repeated, but rarely is
			fields[i].value = f.value.at(0)
		}
	}
	return fields
}

// templatedEmailFields names the elements of TemplatedEmail::__serialize().
func templatedEmailFields(email *node) []field {
	own := []field{{"htmlTemplate", email.at(0)}, {"textTemplate", email.at(1)}, {"context", email.at(2)}}
	return append(emailFields(email.at(3)), present(own)...)
}

func present(fields []field) []field {
	return without(fields, func(f field) bool { return f.value == nil || f.value.empty() })
}
