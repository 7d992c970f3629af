package wire

import "math"

const (
	MaxLength  = 2147483645   // the largest length of a body
	maxExptime = 253402300799 // the end of the year 9999
)

// parseUint reads decimal digits, and nothing else, as a 64-bit number.
func parseUint(b []byte) (uint64, bool) {
	const maxDigits = 20 // of math.MaxUint64
	if len(b) == 0 || len(b) > maxDigits {
		return 0, false
	}

	var n uint64
	for i, digit := range b {
		digit -= '0'
		if digit > 9 { // a byte below '0' wraps around
			return 0, false
		}
		mayOverflow := i == maxDigits-1
		if mayOverflow && n > (math.MaxUint64-uint64(digit))/10 {
			return 0, false
		}
		n = n*10 + uint64(digit)
	}
	return n, true
}

// parseLength reads the length of a body, at most MaxLength.
func parseLength(b []byte) (int64, bool) {
	if n, ok := parseUint(b); ok && len(b) <= 10 && n <= MaxLength {
		return int64(n), true
	}
	return 0, false
}

// parseExptime reads an expiry time: digits, with a minus in front if it is negative.
func parseExptime(b []byte) (int64, bool) {
	negative := len(b) > 0 && b[0] == '-'
	if negative {
		b = b[1:]
	}
	n, ok := parseUint(b)
	if !ok || n > maxExptime {
		return 0, false
	}
	if negative {
		return -int64(n), true
	}
	return int64(n), true
}
