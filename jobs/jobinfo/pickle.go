package jobinfo

import "slices"

// parsePickle returns the data in a pickle of protocol 4, which Celery writes, or nil if it is malformed, too large or
// has other opcodes. An object becomes a container of its constructor's arguments and its state. A shared container
// appears only where it is first used, so the result has no cycles. It is marked truncated if a value was skipped, such
// as a date or the 128 bits of a UUID.
func parsePickle(data string) *node {
	parser := pickleParser{rest: data}
	for !parser.failed {
		opcode := byte(parser.readBigEndian(1))
		if opcode == '.' { // STOP
			root := parser.top()
			root.truncated = parser.skipped
			return root
		}

		parser.step(opcode)
		if len(parser.memo) > maxValues || len(parser.marks) > maxValues {
			parser.failed = true
		}
	}

	return nil
}

type pickleParser struct {
	binaryReader
	stack []*node
	marks []int // lengths of stack
	memo  []*node
}

// step runs one opcode of a Python pickle, which is a program for a stack machine. It only collects values: where
// Python would construct an object, it builds a list of the operands. An unknown opcode sets p.failed. The comments
// give the names from Python's pickletools.
func (p *pickleParser) step(opcode byte) {
	switch opcode {
	case 0x80: // PROTO
		p.take(1)
	case 0x95: // FRAME
		p.take(8)
	case '(': // MARK
		p.marks = append(p.marks, len(p.stack))
	case '0': // POP
		p.pop(1)
	case '1': // POP_MARK
		p.popToMark()
	case 0x94: // MEMOIZE
		p.memo = append(p.memo, p.top())
	case 'h': // BINGET
		index := p.readLittleEndian(1)
		p.push(p.memoized(index))
	case 'j': // LONG_BINGET
		index := p.readLittleEndian(4)
		p.push(p.memoized(index))
	case 'N': // NONE
		p.push(&node{text: "null"})
	case 0x88, 0x89: // NEWTRUE, NEWFALSE
		p.push(boolNode(opcode == 0x88))
	case 'K': // BININT1
		p.push(unsignedNode(p.readLittleEndian(1)))
	case 'M': // BININT2
		p.push(unsignedNode(p.readLittleEndian(2)))
	case 'J': // BININT
		p.push(p.readInteger(4))
	case 0x8a: // LONG1
		size := p.readLittleEndian(1)
		p.push(p.readInteger(size))
	case 0x8b: // LONG4
		size := p.readLittleEndian(4)
		p.push(p.readInteger(size))
	case 'G': // BINFLOAT
		p.push(p.readFloat64())
	case 0x8c, 'C': // SHORT_BINUNICODE, SHORT_BINBYTES
		size := p.readLittleEndian(1)
		p.push(p.readString(size))
	case 'X', 'B': // BINUNICODE, BINBYTES
		size := p.readLittleEndian(4)
		p.push(p.readString(size))
	case 0x93: // STACK_GLOBAL
		moduleAndName := p.pop(2)
		if len(moduleAndName) > 0 && moduleAndName[0].text == "datetime" { // its classes pack their values into bytes
			p.skipped = true
		}
		p.push(opaqueNode())
	case '}': // EMPTY_DICT
		p.push(&node{kind: kindObject})
	case ']', ')', 0x8f: // EMPTY_LIST, EMPTY_TUPLE, EMPTY_SET
		p.pushList(nil)
	case 0x85: // TUPLE1
		p.pushList(p.pop(1))
	case 0x86, 'R', 0x81: // TUPLE2, REDUCE, NEWOBJ
		p.pushList(p.pop(2))
	case 0x87, 0x92: // TUPLE3, NEWOBJ_EX
		p.pushList(p.pop(3))
	case 't', 0x91: // TUPLE, FROZENSET
		p.pushList(p.popToMark())
	case 'a', 'b': // APPEND, BUILD
		p.addElements(p.pop(1))
	case 'e', 0x90: // APPENDS, ADDITEMS
		p.addElements(p.popToMark())
	case 's': // SETITEM
		p.addEntries(p.pop(2))
	case 'u': // SETITEMS
		p.addEntries(p.popToMark())
	default:
		p.failed = true
	}
}

// readInteger reads a signed little-endian integer of size bytes. It skips one that has more than 64 bits.
func (p *pickleParser) readInteger(size uint64) *node {
	bits := p.readLittleEndian(size)
	if size > 8 {
		return p.markSkipped()
	}
	return signedNode(bits, size)
}

// memoized returns the string that the pickle has saved under index for reuse. Any other value becomes an opaque
// placeholder, which keeps the result free of cycles.
func (p *pickleParser) memoized(index uint64) *node {
	if index >= uint64(len(p.memo)) || !p.memo[index].is(kindString) {
		return opaqueNode()
	}

	// A search may skip a node that it has already visited, and would then miss the string under a second key. A short
	// string therefore gets a new node. A long one stays shared, so that its repeats can be skipped.
	saved := p.memo[index]
	if len(saved.text) <= shortTextLen {
		return &node{kind: kindString, text: saved.text}
	}
	return saved
}

func (p *pickleParser) push(value *node) {
	p.countValue()
	p.stack = append(p.stack, value)
}

// top returns the value on top of the stack. If the stack is empty, it sets p.failed and returns a placeholder.
func (p *pickleParser) top() *node {
	if len(p.stack) == 0 {
		p.failed = true
		return opaqueNode()
	}
	return p.stack[len(p.stack)-1]
}

// pop removes the top count values from the stack, and returns them oldest first. It sets p.failed if there are too
// few.
func (p *pickleParser) pop(count int) []*node {
	if count < 0 || count > len(p.stack) {
		p.failed = true
		return nil
	}

	kept := len(p.stack) - count
	popped := slices.Clone(p.stack[kept:])
	p.stack = p.stack[:kept]
	return popped
}

// popToMark removes the latest mark, and pops the values that were pushed after it. It sets p.failed if there is no
// mark.
func (p *pickleParser) popToMark() []*node {
	if len(p.marks) == 0 {
		p.failed = true
		return nil
	}

	mark := p.marks[len(p.marks)-1]
	p.marks = p.marks[:len(p.marks)-1]
	return p.pop(len(p.stack) - mark)
}

func (p *pickleParser) pushList(values []*node) {
	p.push(&node{kind: kindList})
	p.addElements(values)
}

// addElements appends values to the container on top of the stack.
func (p *pickleParser) addElements(values []*node) {
	parent := p.parentOf(values)
	for _, value := range values {
		parent.fields = append(parent.fields, field{value: value})
	}
}

// addEntries adds entries to the container on top of the stack. In pairs, keys and values alternate.
func (p *pickleParser) addEntries(pairs []*node) {
	parent := p.parentOf(pairs)
	for i := 1; i < len(pairs); i += 2 {
		key := pairs[i-1]
		value := pairs[i]
		parent.addEntry(key, value)
	}
}

// parentOf returns the top of the stack, which is about to receive values, and updates its nesting depth. It sets
// p.failed if that is not a container, or becomes too deep.
func (p *pickleParser) parentOf(values []*node) *node {
	parent := p.top()
	for _, value := range values {
		parent.depth = max(parent.depth, value.depth+1)
	}

	isContainer := parent.is(kindList) || parent.is(kindObject)
	if !isContainer || parent.depth > maxDepth {
		p.failed = true
	}
	return parent
}
