package jobinfo

import (
	"strconv"
	"strings"
)

// parsePHP reads the output of PHP's serialize(). It returns nil if text does not start with a value.
func parsePHP(text string) *node { return new(phpParser).parse(text) }

type phpParser struct {
	rest              string
	failed            bool
	nodes             slab
	values            int     // parsed so far
	targets           []*node // the targets of references, which count from 1
	valueCountUnknown bool    // a Serializable object has added an unknown number of targets
}

// parse resets the parser and reads the serialized PHP value with which text starts, or returns nil if there is none.
// All texts that one parser reads count toward maxValues together.
func (p *phpParser) parse(text string) *node {
	*p = phpParser{rest: text, values: p.values, targets: make([]*node, 0, 32)}
	return p.readValue(0)
}

// The tags of references to an earlier value.
const (
	tagObjectRef    = "r:" // another occurrence of the same object
	tagAmpersandRef = "R:" // a reference made with &
)

// readValue reads the next value in PHP's serialize format, such as `i:7;` or `s:2:"hi";`. On an error it sets
// p.failed, and returns either nil or what it has read of a string, array or object, marked truncated.
func (p *phpParser) readValue(depth int) *node {
	p.values++
	overLimit := depth == maxDepth || p.values > maxValues
	if overLimit || len(p.rest) < 2 {
		p.failed = true
	}
	if p.failed {
		return nil
	}

	tag := p.rest[:2]
	p.rest = p.rest[2:]
	if tag != tagObjectRef && tag != tagAmpersandRef {
		return p.readTagged(tag, depth)
	}

	// PHP numbers the values as it writes them, so that a reference such as `r:3;` can stand for the third. An object
	// reference takes a number too.
	target := p.readReference()
	if tag == tagObjectRef {
		p.numberForBackReferences(target)
	}
	if p.failed {
		return nil
	}
	return target
}

// numberForBackReferences gives n the next number by which a later reference can name it.
func (p *phpParser) numberForBackReferences(n *node) {
	if !p.valueCountUnknown {
		p.targets = append(p.targets, n)
	}
}

// readTagged parses one serialized PHP value whose type tag has already been read. For `s:3:"abc";`, tag is `s:`, and
// the input starts at the 3. On an error it sets p.failed, and returns nil or a truncated value.
func (p *phpParser) readTagged(tag string, depth int) *node {
	value := p.nodes.add(node{})
	p.numberForBackReferences(value)

	switch tag {
	case "s:":
		value.kind = kindString
		value.text = p.readLengthPrefixed(`"`, `";`)
		value.truncated = p.failed
	case "a:": // an array
		p.readMembers(value, depth)
	case "O:": // an object, which starts with its class
		value.text = p.readLengthPrefixed(`"`, `":`)
		if p.failed {
			return nil
		}
		p.readMembers(value, depth)
		abbreviate(value) // reduces models, dates and the like to what identifies them
	default:
		value.text, value.searchOnly = p.readLiteral(tag)
		if p.failed {
			return nil
		}
	}

	return value
}

// readLiteral reads a serialized PHP value that is displayed as plain text, and returns that text. The caller has
// consumed its tag, such as the "i:" of "i:18;". A Serializable object is displayed without its contents, which are
// returned in searchOnly so that a search still covers them. For other values, searchOnly is nil.
func (p *phpParser) readLiteral(tag string) (text string, searchOnly *node) {
	switch tag {
	case "N;":
		return "null", nil
	case "b:":
		return strconv.FormatBool(p.readNumber(";") != 0), nil
	case "i:", "d:":
		return p.readUntil(";"), nil
	case "E:": // an enum case, written as Class:Case
		enumCase := p.readLengthPrefixed(`"`, `";`)
		return strings.Replace(enumCase, ":", "::", 1), nil
	case "C:": // a Serializable object, whose contents have a format of its own
		class := p.readLengthPrefixed(`"`, `":`)
		contents := p.readLengthPrefixed("{", "}")

		// PHP refers back to a value by its position among all values. The contents may hold any number of them, so the
		// positions of later values are unknown.
		p.valueCountUnknown = true
		return class + " {" + ellipsis + "}", &node{kind: kindString, text: contents}
	}

	p.failed = true
	return "", nil
}

// readReference reads the number of an earlier value, and returns that value, or an ellipsis if it is unknown.
func (p *phpParser) readReference() *node {
	number := p.readNumber(";")
	if number < 1 || number > len(p.targets) {
		return &node{text: ellipsis}
	}

	target := p.targets[number-1]
	target.shared = true
	return target
}

// readMembers reads the count and the key-value pairs of a serialized PHP array or object into container, as in
// `1:{s:2:"id";i:7;}`. For an object, container.text must already hold the class. An array with the keys 0, 1, …
// becomes a list.
func (p *phpParser) readMembers(container *node, depth int) {
	container.kind = kindObject
	hasClass := container.text != ""
	isList := !hasClass

	count := p.readNumber(":{")
	container.fields = make([]field, 0, min(count, 32))
	for i := 0; i < count && !p.failed; i++ {
		name := p.readKey()
		if container.text != "" {
			name = propertyName(name)
		}

		value := p.readValue(depth + 1)
		if value == nil {
			continue
		}

		container.fields = append(container.fields, field{name: name, value: value})
		if isList && name != strconv.Itoa(i) {
			isList = false
		}
	}

	p.expect("}")
	container.truncated = p.failed

	if isList {
		container.kind = kindList
		for i := range container.fields {
			container.fields[i].name = ""
		}
	}
}

// propertyName removes the prefix "\x00Class\x00" or "\x00*\x00" from the key of a private or protected property.
func propertyName(key string) string {
	if !strings.HasPrefix(key, "\x00") {
		return key
	}

	prefixLen := strings.LastIndexByte(key, 0) + 1
	return key[prefixLen:]
}

// readKey reads the key of an array element or property, which is an integer such as `i:0;` or a string such as
// `s:2:"id";`.
func (p *phpParser) readKey() string {
	if strings.HasPrefix(p.rest, "i:") {
		p.expect("i:")
		return p.readUntil(";")
	}

	p.expect("s:")
	return p.readLengthPrefixed(`"`, `";`)
}

// readLengthPrefixed reads a length and that many bytes between delimiters, as in `2:"hi";`. If the input ends first,
// it sets p.failed and returns the bytes so far.
func (p *phpParser) readLengthPrefixed(opening, closing string) string {
	size := p.readNumber(":")
	p.expect(opening)
	if p.failed {
		return ""
	}

	text := p.rest[:min(size, len(p.rest))]
	p.rest = p.rest[len(text):]
	p.expect(closing)
	return text
}

// readNumber reads an unsigned decimal number and the delimiter end. It returns 0 if the parser has failed.
func (p *phpParser) readNumber(end string) int {
	digitCount := digits.prefixLen(p.rest)
	number, err := strconv.Atoi(p.rest[:digitCount])
	p.rest = p.rest[digitCount:]
	p.expect(end)

	if err != nil {
		p.failed = true
	}
	if p.failed {
		return 0
	}
	return number
}

// readUntil returns the input before the delimiter end, and consumes both. It sets p.failed if end is missing.
func (p *phpParser) readUntil(end string) string {
	text, rest, found := strings.Cut(p.rest, end)
	p.rest = rest
	if !found {
		p.failed = true
	}
	return text
}

// expect consumes text if the input starts with it, and otherwise sets p.failed.
func (p *phpParser) expect(text string) {
	rest, found := strings.CutPrefix(p.rest, text)
	p.rest = rest
	if !found {
		p.failed = true
	}
}

// abbreviate reduces Eloquent models, collections, dates and mails to what identifies them, as in User(7). It
// recognizes a PHP object by its class, which is in object.text, or by its properties, and rewrites it in place.
func abbreviate(object *node) {
	switch {
	case object.text == `Illuminate\Contracts\Database\ModelIdentifier` && object.get("id") != nil:
		object.kind = kindInstance
		object.text = shorten(object.get("class").str(), maxName)
		object.fields = []field{{value: object.get("id")}}
	case strings.HasPrefix(object.text, `Symfony\`) && abbreviateMail(object):
		// abbreviateMail has recognized object and rewritten it.
	case object.get("items") != nil && object.get("escapeWhenCastingToString") != nil: // a Laravel collection
		object.kind = kindInstance
		object.fields = []field{{value: object.get("items")}}
	case object.get("attributes") != nil && object.get("primaryKey") != nil:
		// A model in a class without SerializesModels.
		abbreviateModel(object)
	case object.get("date") != nil && object.get("timezone_type") != nil && object.get("timezone") != nil: // a DateTime
		object.kind = kindInstance
		object.fields = []field{{value: object.get("date")}, {value: object.get("timezone")}}
	}
}

// abbreviateModel reduces an Eloquent model to its key, as in User(7), or without one to its attributes, as in
// User({name: "Ann"}). Those in the model's list "hidden" are then marked as secrets.
func abbreviateModel(model *node) {
	attributes := model.get("attributes")

	// PHP back-references can share these lists among many models. Reading them for each would take quadratic time, so
	// treat the whole model as a secret.
	if attributes.isShared() || model.get("hidden").isShared() {
		model.secret = true
		return
	}

	keyName := model.get("primaryKey").str()
	if key := attributes.get(keyName); key != nil {
		model.searchOnly = attributes
		model.fields = []field{{value: key}}
	} else {
		markHiddenAttributes(model, attributes)
		model.fields = []field{{value: attributes}}
	}
	model.kind = kindInstance
}

// markHiddenAttributes marks the attributes in a model's list "hidden" as secrets. If the body is cut off before the
// end of that list, it marks them all.
func markHiddenAttributes(model, attributes *node) {
	hideAll := model.truncated && model.get("hidden").missingOrTruncated()

	hidden := make(map[string]bool)
	for _, element := range model.get("hidden").members() {
		name := shorten(element.value.str(), maxName)
		hidden[name] = true
	}

	for _, attribute := range attributes.fields {
		if hideAll || hidden[attribute.name] {
			attribute.value.secret = true
		}
	}
}
