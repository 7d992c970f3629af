package wire

import "encoding/binary"

// The first byte of a connection identifies its protocol. Any other value starts a text command.
const (
	BinaryRequest = 0x80
	TLSHandshake  = 0x16
)

// A frame of the binary protocol is a header of 24 bytes and a body. The header: magic, opcode, key length (2), extras
// length, data type, status (2), body length (4), opaque (4), CAS (8), numbers in network order. The body: extras, key,
// value.
const (
	HeaderLength   = 24
	binaryResponse = 0x81
)

// Opcodes that a peer may send before it has authenticated.
const (
	OpVersion  = 0x0b
	OpSASLList = 0x20
	OpSASLAuth = 0x21
	OpSASLStep = 0x22
)

// Status is the status code of a binary response.
type Status uint16

const (
	StatusOK         Status = 0
	StatusNotFound   Status = 0x0001
	StatusExists     Status = 0x0002
	StatusTooLarge   Status = 0x0003
	StatusInvalid    Status = 0x0004
	StatusNotStored  Status = 0x0005
	StatusNotAllowed Status = 0x0020
	StatusUnknown    Status = 0x0081
	StatusNoMemory   Status = 0x0082
	StatusInternal   Status = 0x0084
)

// Frame is a request of the binary protocol.
type Frame struct {
	Verb         Verb // VerbUnknown for an unsupported opcode
	Opcode       byte
	Quiet        bool // omit the response to a success or, for a get, to a miss
	Keyed        bool // the response to a get has the key
	ExtrasLength int
	KeyLength    int
	ValueLength  int64 // negative if the header's lengths are inconsistent
	Opaque       uint32
	CAS          uint64
	Flags        uint32 // of the extras
	Exptime      int64  // of the extras, as sent; it can be negative
	Delta        uint64 // of the extras of incr and decr
}

// operation describes an opcode's meaning and the layout of its requests.
type operation struct {
	verb   Verb
	extras int // required length of the extras
	key    keyRule
	value  bool // a value is allowed
	quiet  bool
	keyed  bool
}

type keyRule uint8

const (
	noKey keyRule = iota
	mayKey
	needsKey
)

var operations = [256]operation{
	0x00: {verb: VerbGet, key: needsKey},
	0x01: {verb: VerbSet, extras: 8, key: needsKey, value: true},
	0x02: {verb: VerbAdd, extras: 8, key: needsKey, value: true},
	0x03: {verb: VerbReplace, extras: 8, key: needsKey, value: true},
	0x04: {verb: VerbDelete, key: needsKey},
	0x05: {verb: VerbIncr, extras: 20, key: needsKey},
	0x06: {verb: VerbDecr, extras: 20, key: needsKey},
	0x07: {verb: VerbQuit},
	0x08: {verb: VerbFlushAll},
	0x09: {verb: VerbGet, key: needsKey, quiet: true},
	0x0a: {verb: VerbNoop},
	0x0b: {verb: VerbVersion},
	0x0c: {verb: VerbGet, key: needsKey, keyed: true},
	0x0d: {verb: VerbGet, key: needsKey, quiet: true, keyed: true},
	0x0e: {verb: VerbAppend, key: needsKey, value: true},
	0x0f: {verb: VerbPrepend, key: needsKey, value: true},
	0x10: {verb: VerbStats, key: mayKey},
	0x11: {verb: VerbSet, extras: 8, key: needsKey, value: true, quiet: true},
	0x12: {verb: VerbAdd, extras: 8, key: needsKey, value: true, quiet: true},
	0x13: {verb: VerbReplace, extras: 8, key: needsKey, value: true, quiet: true},
	0x14: {verb: VerbDelete, key: needsKey, quiet: true},
	0x15: {verb: VerbIncr, extras: 20, key: needsKey, quiet: true},
	0x16: {verb: VerbDecr, extras: 20, key: needsKey, quiet: true},
	0x17: {verb: VerbQuit, quiet: true},
	0x18: {verb: VerbFlushAll, quiet: true},
	0x19: {verb: VerbAppend, key: needsKey, value: true, quiet: true},
	0x1a: {verb: VerbPrepend, key: needsKey, value: true, quiet: true},
	0x1c: {verb: VerbTouch, extras: 4, key: needsKey},
	0x1d: {verb: VerbGat, extras: 4, key: needsKey},
	0x1e: {verb: VerbGat, extras: 4, key: needsKey, quiet: true},
	0x23: {verb: VerbGat, extras: 4, key: needsKey, keyed: true},
	0x24: {verb: VerbGat, extras: 4, key: needsKey, quiet: true, keyed: true},
}

// Parse parses a request's header, which must have at least HeaderLength bytes, into f. It returns false if the magic
// byte is not that of a request.
func (f *Frame) Parse(header []byte) bool {
	header = header[:HeaderLength]
	opcode := header[1]
	op := &operations[opcode]

	*f = Frame{
		Verb:         op.verb,
		Opcode:       opcode,
		Quiet:        op.quiet,
		Keyed:        op.keyed,
		ExtrasLength: int(header[4]),
		KeyLength:    int(binary.BigEndian.Uint16(header[2:])),
		Opaque:       binary.BigEndian.Uint32(header[12:]),
		CAS:          binary.BigEndian.Uint64(header[16:]),
	}

	// The body consists of the extras, the key and the value.
	bodyLength := int64(binary.BigEndian.Uint32(header[8:]))
	f.ValueLength = bodyLength - int64(f.ExtrasLength+f.KeyLength)

	return header[0] == BinaryRequest
}

// BodyLength returns the total length of the extras, key and value.
func (f *Frame) BodyLength() int64 { return int64(f.ExtrasLength+f.KeyLength) + f.ValueLength }

// Fits reports whether the extras, key and value have lengths that the opcode allows.
func (f *Frame) Fits() bool {
	op := &operations[f.Opcode]

	hasForbiddenValue := f.ValueLength > 0 && !op.value
	if f.ValueLength < 0 || hasForbiddenValue {
		return false
	}

	isFlushWithDelay := f.Verb == VerbFlushAll && f.ExtrasLength == 4 // its 32-bit delay may be left out
	if f.ExtrasLength != op.extras && !isFlushWithDelay {
		return false
	}

	switch op.key {
	case needsKey:
		return 0 < f.KeyLength && f.KeyLength <= maxKey
	case mayKey:
		return f.KeyLength <= maxKey
	}
	return f.KeyLength == 0
}

// ParseExtras parses a request's extras, its fixed-size arguments, into f. The caller must have checked Fits.
func (f *Frame) ParseExtras(extras []byte) {
	switch f.Verb {
	case VerbSet, VerbAdd, VerbReplace:
		f.Flags = binary.BigEndian.Uint32(extras)
		f.Exptime = frameExptime(extras[4:])
	case VerbIncr, VerbDecr:
		f.Delta = binary.BigEndian.Uint64(extras)
	case VerbTouch, VerbGat, VerbFlushAll:
		if len(extras) == 4 { // a flush may have none
			f.Exptime = frameExptime(extras)
		}
	}
}

// frameExptime reads an expiration. Its 32 bits carry both negative durations and Unix times after January 2038, so
// only the last ten years of their range, from 2096, are negative.
func frameExptime(field []byte) int64 {
	const wrapAround = 1 << 32
	const firstNegative = wrapAround - maxDelay

	exptime := int64(binary.BigEndian.Uint32(field))
	if exptime >= firstNegative {
		exptime -= wrapAround // 0xffffffff becomes -1
	}
	return exptime
}

// AppendGet appends a get as a request that Parse and ParseExtras read back.
func (f *Frame) AppendGet(buf, key []byte) []byte {
	bodyLength := f.ExtrasLength + len(key)

	// The header.
	buf = append(buf, BinaryRequest, f.Opcode)
	buf = binary.BigEndian.AppendUint16(buf, uint16(len(key)))
	buf = append(buf, byte(f.ExtrasLength), 0, 0, 0) // the zeros are the data type and the status
	buf = binary.BigEndian.AppendUint32(buf, uint32(bodyLength))
	buf = binary.BigEndian.AppendUint32(buf, f.Opaque)
	buf = binary.BigEndian.AppendUint64(buf, f.CAS)

	// The body. Only a get with a lease (GAT) has extras.
	if f.ExtrasLength > 0 {
		buf = binary.BigEndian.AppendUint32(buf, uint32(f.Exptime))
	}
	return append(buf, key...)
}

// Response is a binary response without its value, which has Size bytes.
type Response struct {
	Status Status
	Extras []byte
	Key    []byte
	Size   int
	CAS    uint64
}

// AppendResponse appends the header, extras and key of a response to the request f. The caller appends the value.
func (f *Frame) AppendResponse(buf []byte, resp *Response) []byte {
	bodyLength := len(resp.Extras) + len(resp.Key) + resp.Size

	// The header.
	buf = append(buf, binaryResponse, f.Opcode)
	buf = binary.BigEndian.AppendUint16(buf, uint16(len(resp.Key)))
	buf = append(buf, byte(len(resp.Extras)), 0) // the zero is the data type
	buf = binary.BigEndian.AppendUint16(buf, uint16(resp.Status))
	buf = binary.BigEndian.AppendUint32(buf, uint32(bodyLength))
	buf = binary.BigEndian.AppendUint32(buf, f.Opaque)
	buf = binary.BigEndian.AppendUint64(buf, resp.CAS)

	// The body, up to the value.
	buf = append(buf, resp.Extras...)
	return append(buf, resp.Key...)
}
