package wire

import "math"

const (
	MaxLength  = 2147483645   // the largest length of a body
	maxExptime = 253402300799 // the end of the year 9999
)

// parseUint reads decimal digits, and nothing else, as a 64-bit number.
func parseUint(text []byte) (uint64, bool) {
	const maxDigits = 20 // of math.MaxUint64
	if len(text) == 0 || len(text) > maxDigits {
		return 0, false
	}

	var number uint64
	for i, digit := range text {
		digit -= '0'
		if digit > 9 { // a byte below '0' wraps around
			return 0, false
		}

		mayOverflow := i == maxDigits-1
		if mayOverflow && number > (math.MaxUint64-uint64(digit))/10 {
			return 0, false
		}
		number = number*10 + uint64(digit)
	}

	return number, true
}

// parseLength reads the length of a body, at most MaxLength.
func parseLength(text []byte) (int64, bool) {
	const maxDigits = 10 // of MaxLength
	if len(text) > maxDigits {
		return 0, false
	}

	length, ok := parseUint(text)
	if !ok || length > MaxLength {
		return 0, false
	}
	return int64(length), true
}

// parseExptime reads an expiry time: digits, with a minus in front if it is negative.
func parseExptime(text []byte) (int64, bool) {
	negative := len(text) > 0 && text[0] == '-'
	if negative {
		text = text[1:]
	}

	seconds, ok := parseUint(text)
	if !ok || seconds > maxExptime {
		return 0, false
	}

	if negative {
		return -int64(seconds), true
	}
	return int64(seconds), true
}
