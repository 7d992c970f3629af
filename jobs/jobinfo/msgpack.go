package jobinfo

// parseMsgpack returns the first value of data, or nil if it is malformed or too large. It is marked truncated if a
// value was skipped.
func parseMsgpack(data string) *node {
	parser := msgpackParser{rest: data}
	value := parser.readValue(0)
	if parser.failed {
		return nil
	}

	value.truncated = parser.skipped
	return value
}

// The type codes at which MessagePack's families of types start or end, in ascending order.
const (
	msgpackMaxFixint         = 0x7f
	msgpackFixmap0           = 0x80
	msgpackFixmap15          = 0x8f
	msgpackFixarray0         = 0x90
	msgpackFixarray15        = 0x9f
	msgpackFixstr0           = 0xa0
	msgpackFixstr31          = 0xbf
	msgpackNil               = 0xc0
	msgpackUnused            = 0xc1
	msgpackFalse             = 0xc2
	msgpackTrue              = 0xc3
	msgpackBin8              = 0xc4
	msgpackBin32             = 0xc6
	msgpackExt8              = 0xc7
	msgpackExt32             = 0xc9
	msgpackFloat32           = 0xca
	msgpackFloat64           = 0xcb
	msgpackUint8             = 0xcc
	msgpackUint64            = 0xcf
	msgpackInt8              = 0xd0
	msgpackInt64             = 0xd3
	msgpackFixext1           = 0xd4
	msgpackFixext16          = 0xd8
	msgpackStr8              = 0xd9
	msgpackStr32             = 0xdb
	msgpackArray16           = 0xdc
	msgpackArray32           = 0xdd
	msgpackMap16             = 0xde
	msgpackMinNegativeFixint = 0xe0
)

type msgpackParser struct{ binaryReader }

// readValue reads the next MessagePack value, or sets p.failed.
func (p *msgpackParser) readValue(depth int) *node {
	p.countValue()
	code := p.readBigEndian(1)

	switch {
	// These codes contain the value, or its length.
	case code <= msgpackMaxFixint, code >= msgpackMinNegativeFixint:
		return signedNode(code, 1)
	case msgpackFixmap0 <= code && code <= msgpackFixmap15:
		return p.readContainer(kindObject, code-msgpackFixmap0, depth)
	case msgpackFixarray0 <= code && code <= msgpackFixarray15:
		return p.readContainer(kindList, code-msgpackFixarray0, depth)
	case msgpackFixstr0 <= code && code <= msgpackFixstr31:
		return p.readString(code - msgpackFixstr0)
	case code == msgpackNil, code == msgpackUnused:
		return &node{text: "null"}
	case code == msgpackFalse, code == msgpackTrue:
		return boolNode(code == msgpackTrue)

	// These are followed by a value of a fixed size.
	case code == msgpackFloat32: // which Celery does not write
		p.take(4)
		return p.markSkipped()
	case code == msgpackFloat64:
		return p.readFloat64()
	case msgpackUint8 <= code && code <= msgpackUint64:
		size := sizeInFamily(code, msgpackUint8)
		return unsignedNode(p.readBigEndian(size))
	case msgpackInt8 <= code && code <= msgpackInt64:
		size := sizeInFamily(code, msgpackInt8)
		return signedNode(p.readBigEndian(size), size)
	case msgpackFixext1 <= code && code <= msgpackFixext16:
		p.take(1 + sizeInFamily(code, msgpackFixext1)) // the type and the data
		return p.markSkipped()

	// These are followed by a length, and then the contents.
	case msgpackBin8 <= code && code <= msgpackBin32:
		length := p.readBigEndian(sizeInFamily(code, msgpackBin8))
		return p.readString(length)
	case msgpackStr8 <= code && code <= msgpackStr32:
		length := p.readBigEndian(sizeInFamily(code, msgpackStr8))
		return p.readString(length)
	case msgpackExt8 <= code && code <= msgpackExt32:
		length := p.readBigEndian(sizeInFamily(code, msgpackExt8))
		p.take(1 + length) // the type and the data
		return p.markSkipped()
	case code == msgpackArray16:
		return p.readContainer(kindList, p.readBigEndian(2), depth)
	case code == msgpackArray32:
		return p.readContainer(kindList, p.readBigEndian(4), depth)
	case code == msgpackMap16:
		return p.readContainer(kindObject, p.readBigEndian(2), depth)
	default: // map 32
		return p.readContainer(kindObject, p.readBigEndian(4), depth)
	}
}

// sizeInFamily returns the size in bytes that code stands for in a family of types, such as uint 8 to uint 64. The
// family's first code stands for one byte, and each later one for twice as many as the one before.
func sizeInFamily(code, first uint64) uint64 { return 1 << (code - first) }

// readContainer reads the count elements of an array, or the count key-value pairs of a map. It sets p.failed if the
// container is nested too deeply.
func (p *msgpackParser) readContainer(containerKind kind, count uint64, depth int) *node {
	container := &node{kind: containerKind}
	if depth > maxDepth {
		p.failed = true
	}

	for ; count > 0 && !p.failed; count-- {
		if containerKind == kindObject {
			key := p.readValue(depth + 1)
			value := p.readValue(depth + 1)
			container.addEntry(key, value)
		} else {
			element := p.readValue(depth + 1)
			container.fields = append(container.fields, field{value: element})
		}
	}

	return container
}
