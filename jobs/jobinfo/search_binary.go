package jobinfo

import (
	"strings"
	"unicode/utf8"
)

// Each client has its own flags, and an application may set any. A flag therefore counts only if the body agrees.
const (
	pythonPickleFlag  = 1 << 0
	phpCompressedFlag = 1 << 4
)

// sniffLength is how many bytes of a body decide whether it is binary.
const sniffLength = 512

// binaryBytes are the control characters other than white space, the escape character and the field separators.
var binaryBytes = newByteSet("\x00\x01\x02\x03\x04\x05\x06\x07\x08\x0e\x0f\x10\x11\x12\x13\x14\x15\x16\x17\x18\x19\x1a")

// isBinary reports whether a plain body has an encoding that a search cannot decode, such as Ruby's Marshal or a compression.
func isBinary(body string, flags uint32) bool {
	if startsPHP(body) { // its private properties contain NUL
		return false
	}

	start := body[:min(len(body), sniffLength)]

	// A msgpack map or array starts with bytes that are rarely valid UTF-8.
	first, _ := utf8.DecodeRuneInString(start)
	isMsgpack := body != "" && first == utf8.RuneError

	// A pickle of protocol 0 stores its first value with the opcode "p0", and ends with STOP, a period.
	hasPickleFlag := flags&pythonPickleFlag != 0
	isTextPickle := hasPickleFlag && strings.HasSuffix(body, ".") && strings.Contains(start, "p0\n")

	hasControlByte := binaryBytes.index(start) < len(start)
	return isMsgpack || isTextPickle || hasControlByte
}

// isCompressed reports whether a binary body is compressed by php-memcached, or with zlib or gzip as other clients do.
func isCompressed(body string, flags uint32) bool {
	magic := body[:min(len(body), 2)]
	switch magic {
	case "\x78\x01", "\x78\x5e", "\x78\x9c", "\x78\xda": // zlib, at each compression level
		return true
	case "\x1f\x8b": // gzip
		return true
	}

	// php-memcached starts with the original size, as four bytes in little-endian order.
	startsWithPlausibleSize := len(body) > 4 && body[3] < 4 // under 64 MiB
	return flags&phpCompressedFlag != 0 && startsWithPlausibleSize
}
