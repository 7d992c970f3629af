package jobinfo

// parseMsgpack returns the first value of data, or nil if it is malformed or too large. It is partial if a value was skipped.
func parseMsgpack(data string) *node {
	p := msgpackParser{binaryReader{rest: data}}
	value := p.readValue(0)
	if p.failed {
		return nil
	}
	value.partial = p.skipped
	return value
}

type msgpackParser struct{ binaryReader }

// readValue reads the next MessagePack value, or sets p.failed. It computes sizes from the type codes: within a family,
// such as uint 8 to uint 64, each code has twice the size of the one before.
func (p *msgpackParser) readValue(depth int) *node {
	p.countValue()
	code := p.readBigEndian(1)
	switch {
	case code <= 0x7f || code >= 0xe0: // fixint
		return signedNode(code, 1)
	case code <= 0x8f: // fixmap
		return p.readContainer(object, code-0x80, depth)
	case code <= 0x9f: // fixarray
		return p.readContainer(list, code-0x90, depth)
	case code <= 0xbf: // fixstr
		return p.readString(code - 0xa0)
	case code <= 0xc1: // nil
		return &node{text: "null"}
	case code <= 0xc3: // bool
		return boolNode(code == 0xc3)
	case code <= 0xc6: // bin
		length := p.readBigEndian(1 << (code - 0xc4))
		return p.readString(length)
	case code <= 0xc9: // ext
		length := p.readBigEndian(1 << (code - 0xc7))
		p.take(1 + length) // the type and the data
		return p.markSkipped()
	case code == 0xca: // float 32, which Celery does not write
		p.take(4)
		return p.markSkipped()
	case code == 0xcb: // float 64
		return p.readFloat64()
	case code <= 0xcf: // uint
		size := uint64(1) << (code - 0xcc)
		return unsignedNode(p.readBigEndian(size))
	case code <= 0xd3: // int
		size := uint64(1) << (code - 0xd0)
		return signedNode(p.readBigEndian(size), size)
	case code <= 0xd8: // fixext
		length := uint64(1) << (code - 0xd4)
		p.take(1 + length) // the type and the data
		return p.markSkipped()
	case code <= 0xdb: // str
		length := p.readBigEndian(1 << (code - 0xd9))
		return p.readString(length)
	case code <= 0xdd: // array
		count := p.readBigEndian(2 << (code - 0xdc))
		return p.readContainer(list, count, depth)
	default: // map
		count := p.readBigEndian(2 << (code - 0xde))
		return p.readContainer(object, count, depth)
	}
}

func (p *msgpackParser) readContainer(k kind, count uint64, depth int) *node {
	n := &node{kind: k}
	p.failed = p.failed || depth > maxDepth
	for ; count > 0 && !p.failed; count-- {
		first := p.readValue(depth + 1)
		if k == object {
			n.addEntry(first, p.readValue(depth+1))
		} else {
			n.fields = append(n.fields, field{value: first})
		}
	}
	return n
}
