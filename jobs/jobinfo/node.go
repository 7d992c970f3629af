package jobinfo

import "slices"

type kind uint8

const (
	kindLiteral  kind = iota // text is shown as it is
	kindString               // text is a string
	kindList                 // [1, 2]
	kindObject               // Class {a: 1}; text is the class, if any
	kindInstance             // Class(42)
	kindUnparsed             // text is the JSON of the remaining elements of a long list
)

// node is a value parsed from JSON, serialized PHP, pickle or msgpack. PHP references can make nodes shared or cyclic.
// The methods that only read accept nil, which stands for a missing value.
type node struct {
	text         string
	fields       []field
	searchOnly   *node // what an abbreviation leaves out, but a search covers
	valueLimit   int32 // of values in each unparsed element
	kind         kind
	depth        uint8 // of unparsed elements; in a pickle, the levels below this value
	truncated    bool  // parsing stopped inside this value
	fromPython   bool  // it is written in Python's syntax, with all that it contains
	secret       bool  // the application hides it, whatever its name
	shared       bool  // a PHP reference points to it
	beingWritten bool  // a line is writing it
	visited      bool  // a search has already written or examined it
}

// field is a member of an object or, without a name, an element of a list.
type field struct {
	name  string
	value *node
}

// get returns the value at a path of field names, as in get("headers", "type"), or nil if a field is missing.
func (n *node) get(path ...string) *node {
	for _, name := range path {
		n = n.member(name)
	}
	return n
}

// member returns the value of the first field with this name, or nil if there is none.
func (n *node) member(name string) *node {
	for _, candidate := range n.members() {
		if candidate.name == name {
			return candidate.value
		}
	}
	return nil
}

// at returns the value of the field with the index i, or nil if n has too few fields.
func (n *node) at(i int) *node {
	if i >= len(n.members()) {
		return nil
	}
	return n.fields[i].value
}

// is reports whether n exists and is of the wanted kind.
func (n *node) is(wanted kind) bool { return n != nil && n.kind == wanted }

// isShared reports whether a PHP reference points to n. Code that abbreviates values must then not read or copy all of
// n, because doing so for each reference would take quadratic time.
func (n *node) isShared() bool { return n != nil && n.shared }

// members returns the fields of an object or the elements of a list. A missing value has none.
func (n *node) members() []field {
	if n == nil {
		return nil
	}
	return n.fields
}

// str returns the text of a string, and "" for other values.
func (n *node) str() string {
	if !n.is(kindString) {
		return ""
	}
	return n.text
}

// strIfComplete returns the text of a complete string, and "" for a truncated string or any other value.
func (n *node) strIfComplete() string {
	if n.missingOrTruncated() {
		return ""
	}
	return n.str()
}

func (n *node) missingOrTruncated() bool { return n == nil || n.truncated }

// empty reports whether n is null or an empty array.
func (n *node) empty() bool {
	isNull := n.is(kindLiteral) && n.text == "null"
	isEmptyList := n.is(kindList) && len(n.fields) == 0
	return isNull || isEmptyList
}

// arguments returns the fields of a container, or any other value as the only argument.
func (n *node) arguments() []field {
	isSingleValue := n.is(kindLiteral) || n.is(kindString) || n.is(kindInstance)
	if isSingleValue {
		return []field{{value: n}}
	}
	return n.members()
}

// without returns a copy of fields without those that match.
func without(fields []field, match func(field) bool) []field {
	return slices.DeleteFunc(slices.Clone(fields), match)
}

// slab allocates a parser's nodes several at a time.
type slab []node

// add copies n into the slab and returns the copy's address. A full slab is replaced, not grown, because callers keep
// pointers into it.
func (s *slab) add(n node) *node {
	if len(*s) == cap(*s) {
		const nodesPerSlab = 8 // 512 bytes
		*s = make(slab, 0, nodesPerSlab)
	}

	*s = append(*s, n)
	return &(*s)[len(*s)-1]
}
