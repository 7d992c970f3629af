package wire

const (
	MaxLength  = 2147483645   // the largest length of a body
	maxExptime = 253402300799 // the end of the year 9999
)

// parseUint reads decimal digits, and nothing else, as a 64-bit number.
func parseUint(b []byte) (uint64, bool) {
	if len(b) == 0 || len(b) > 20 {
		return 0, false
	}
	var n uint64
	for i, d := range b {
		d -= '0'
		if d > 9 {
			return 0, false
		}
		if i == 19 && (n > (1<<64-1)/10 || (n == (1<<64-1)/10 && d > 5)) {
			return 0, false
		}
		n = n*10 + uint64(d)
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
