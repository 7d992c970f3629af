package jobinfo

import (
	"math"
	"strconv"
	"strings"
	"unicode/utf8"
)

// binaryReader consumes pickle or msgpack. Once it has failed, its results are meaningless.
type binaryReader struct {
	rest    string
	values  int
	failed  bool
	skipped bool // a value could not be turned into text
}

// countValue counts one parsed value, and marks the reader as failed once there are more than maxValues.
func (r *binaryReader) countValue() {
	r.values++
	if r.values > maxValues {
		r.failed = true
	}
}

// take consumes and returns the next size bytes. If fewer remain, it marks the reader as failed and returns "".
func (r *binaryReader) take(size uint64) string {
	if size > uint64(len(r.rest)) {
		r.failed = true
		return ""
	}

	taken := r.rest[:size]
	r.rest = r.rest[size:]
	return taken
}

// readBigEndian consumes an unsigned integer of size bytes, the most significant byte first.
func (r *binaryReader) readBigEndian(size uint64) (number uint64) {
	for _, octet := range []byte(r.take(size)) {
		number = number<<8 | uint64(octet)
	}
	return number
}

// readLittleEndian consumes an unsigned integer of size bytes, the least significant byte first.
func (r *binaryReader) readLittleEndian(size uint64) (number uint64) {
	for i, octet := range []byte(r.take(size)) {
		number |= uint64(octet) << (8 * i)
	}
	return number
}

// readString reads a string. It skips bytes that are not UTF-8, in which a short word would match by chance.
func (r *binaryReader) readString(size uint64) *node {
	text := r.take(size)
	if !utf8.ValidString(text) {
		return r.markSkipped()
	}
	return &node{kind: kindString, text: text}
}

// readFloat64 reads a float, and formats a finite one as Python does.
func (r *binaryReader) readFloat64() *node {
	value := math.Float64frombits(r.readBigEndian(8))

	magnitude := math.Abs(value)
	isHuge := magnitude >= 1e16
	isTiny := magnitude > 0 && magnitude < 1e-4
	if isHuge || isTiny { // written with an exponent, as in 1e-05
		return &node{text: strconv.FormatFloat(value, 'e', -1, 64)}
	}

	text := strconv.FormatFloat(value, 'f', -1, 64)
	if !strings.Contains(text, ".") {
		text += ".0"
	}
	return &node{text: text}
}

// markSkipped records that a value could not be turned into text, and returns a placeholder for it.
func (r *binaryReader) markSkipped() *node {
	r.skipped = true
	return opaqueNode()
}

// opaqueNode returns a placeholder for a value that has no searchable text.
func opaqueNode() *node { return &node{} }

func boolNode(value bool) *node { return &node{text: strconv.FormatBool(value)} }

func unsignedNode(number uint64) *node { return &node{text: strconv.FormatUint(number, 10)} }

// signedNode returns the node for a two's complement number of size bytes, at most 8. For example, the bits 0xff with a
// size of 1 give -1.
func signedNode(bits, size uint64) *node {
	unusedBits := 64 - 8*size
	number := int64(bits<<unusedBits) >> unusedBits // extends the sign
	return &node{text: strconv.FormatInt(number, 10)}
}

// addEntry adds a key and its value to a dictionary. A key that is a container becomes a value of its own.
func (n *node) addEntry(key, value *node) {
	if len(key.fields) > 0 {
		n.fields = append(n.fields, field{value: key})
	}
	n.fields = append(n.fields, field{name: key.text, value: value})
}
