package jobinfo

import (
	"compress/zlib"
	"encoding/base64"
	"io"
	"strings"
)

// binaryParsers are keyed by content type. Only a search uses them.
var binaryParsers = map[string]func(string) *node{"application/x-python-serialize": parsePickle, "application/x-msgpack": parseMsgpack}

// celeryBody is the body of a Celery message, which is parsed when it is first needed.
type celeryBody struct {
	payload *node
	root    *node
	parsed  bool
}

// binaryParser returns the parser for a pickle or msgpack body, or nil for any other content type.
func (b *celeryBody) binaryParser() func(string) *node {
	contentType := b.payload.get("content-type").str()
	return binaryParsers[contentType]
}

// value returns the parsed body, or nil if it cannot be read. Only the first call parses it.
func (b *celeryBody) value() *node {
	if b.parsed {
		return b.root
	}

	parse := b.binaryParser()
	if parse == nil {
		parse = parseJSON
	}

	b.root = parse(decodeCeleryBody(b.payload))
	b.parsed = true
	return b.root
}

// decodeCeleryBody decodes and decompresses a message's body, up to the first error or limit. A parser notices the missing
// end.
func decodeCeleryBody(payload *node) string {
	if payload.get("properties", "body_encoding").str() != "base64" {
		return ""
	}

	encoded := payload.get("body").str()
	if payload.get("headers", "compression").str() != "application/x-gzip" { // kombu's name for zlib
		return decodeBase64(encoded)
	}

	compressed := base64.NewDecoder(base64.StdEncoding, strings.NewReader(encoded))
	decompressor, err := zlib.NewReader(compressed)
	if err != nil {
		return ""
	}

	compressedSize := int64(base64.StdEncoding.DecodedLen(len(encoded)))
	limit := min(maxCompressionRatio*compressedSize, maxDecompressed)
	plain, _ := io.ReadAll(io.LimitReader(decompressor, limit))
	return string(plain)
}

// celeryChain collects the arguments of signatures: the rest of a chain, callbacks, and the body of a chord.
type celeryChain struct {
	arguments  []field
	valueCount int  // in the signatures so far
	incomplete bool // some arguments are masked, malformed or beyond maxValues
}

// add collects the arguments of every signature (a serialized task call) in value, which may be nil.
func (c *celeryChain) add(value *node) {
	if value == nil {
		return
	}
	if value.truncated {
		c.incomplete = true
	}

	isSingleTask := value.get("task") != nil && !value.get("subtask_type").is(kindString) // not a chain, group or chord
	if isSingleTask {
		c.addTask(value)
		return
	}

	for member := range value.allFields {
		if c.valueCount > maxValues {
			c.incomplete = true
			return
		}
		c.add(member.value)
	}
}

// addTask collects a task's args and kwargs. It skips those that the producer has masked with the option argsrepr or
// kwargsrepr, and then marks c incomplete.
func (c *celeryChain) addTask(task *node) {
	c.valueCount += countValues(task)

	for _, part := range celeryParts {
		if isMasked(task.get("options"), part.headerName) {
			c.incomplete = true
		} else if value := task.get(part.name); value != nil {
			c.arguments = append(c.arguments, field{value: markPythonSyntax(value)})
		}
	}
}

// countValues returns the number of nodes in a tree without cycles.
func countValues(root *node) int {
	count := 1
	for _, child := range root.fields {
		count += countValues(child.value)
	}
	return count
}
