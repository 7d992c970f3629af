package jobinfo

// parseMsgpack returns the first value of data, or nil if it is malformed or too large. It is marked truncated if a value was skipped.
func parseMsgpack(data string) *node {
	p := msgpackParser{binaryReader{rest: data}}
	value := p.readValue(0)
	if p.failed {
		return nil
	}
	value.truncated = p.skipped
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
	msgpackUnused            = 0xc1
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

// readValue reads the next MessagePack value, or sets p.failed. It computes sizes from the type codes: within a family,
// such as uint 8 to uint 64, each code has twice the size of the one before.
func (p *msgpackParser) readValue(depth int) *node {
	p.countValue()
	code := p.readBigEndian(1)
	switch {
	case code <= msgpackMaxFixint || code >= msgpackMinNegativeFixint:
		return signedNode(code, 1)
	case code <= msgpackFixmap15:
		return p.readContainer(kindObject, code-msgpackFixmap0, depth)
	case code <= msgpackFixarray15:
		return p.readContainer(kindList, code-msgpackFixarray0, depth)
	case code <= msgpackFixstr31:
		return p.readString(code - msgpackFixstr0)
	case code <= msgpackUnused: // nil, or the unused code after it
		return &node{text: "null"}
	case code <= msgpackTrue: // false or true
		return boolNode(code == msgpackTrue)
	case code <= msgpackBin32:
		length := p.readBigEndian(1 << (code - msgpackBin8))
		return p.readString(length)
	case code <= msgpackExt32:
		length := p.readBigEndian(1 << (code - msgpackExt8))
		p.take(1 + length) // the type and the data
		return p.markSkipped()
	case code == msgpackFloat32: // which Celery does not write
		p.take(4)
		return p.markSkipped()
	case code == msgpackFloat64:
		return p.readFloat64()
	case code <= msgpackUint64:
		size := uint64(1) << (code - msgpackUint8)
		return unsignedNode(p.readBigEndian(size))
	case code <= msgpackInt64:
		size := uint64(1) << (code - msgpackInt8)
		return signedNode(p.readBigEndian(size), size)
	case code <= msgpackFixext16:
		length := uint64(1) << (code - msgpackFixext1)
		p.take(1 + length) // the type and the data
		return p.markSkipped()
	case code <= msgpackStr32:
		length := p.readBigEndian(1 << (code - msgpackStr8))
		return p.readString(length)
	case code <= msgpackArray32:
		count := p.readBigEndian(2 << (code - msgpackArray16))
		return p.readContainer(kindList, count, depth)
	default: // map
		count := p.readBigEndian(2 << (code - msgpackMap16))
		return p.readContainer(kindObject, count, depth)
	}
}

func (p *msgpackParser) readContainer(k kind, count uint64, depth int) *node {
	n := &node{kind: k}
	p.failed = p.failed || depth > maxDepth
	for ; count > 0 && !p.failed; count-- {
		first := p.readValue(depth + 1)
		if k == kindObject {
			n.addEntry(first, p.readValue(depth+1))
		} else {
			n.fields = append(n.fields, field{value: first})
		}
	}
	return n
}
