package value

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// sizeUnits are powers of 1024, even when written as MB, to match memcached and Kyoto Tycoon.
var sizeUnits = []struct {
	size int64
	name string
}{{1 << 40, "TiB"}, {1 << 30, "GiB"}, {1 << 20, "MiB"}, {1 << 10, "KiB"}}

var errSize = errors.New("expected a size: bytes, or a number with KiB, MiB, GiB or TiB (k, M, g as well)")

// ParseSize parses 1048576, 64MiB, 512Mi, 256 MB or 1.5g, and returns bytes, rounded down. A unit may be in either
// case, and M, MB, Mi and MiB all mean 1024 * 1024. A number of plain bytes must be whole.
func ParseSize(text string) (int64, error) {
	number, unit, rest := cutQuantity(clean(text))
	if rest != "" {
		return 0, errSize
	}

	lowerUnit := Word(unit)
	prefix := strings.TrimSuffix(lowerUnit, "b") // "mib" becomes "mi"
	isWholeBytes := prefix == "" && !strings.Contains(number, ".")
	if isWholeBytes {
		return scale(number, 1, errSize)
	}

	letter := strings.TrimSuffix(prefix, "i")
	for _, candidate := range sizeUnits {
		if strings.EqualFold(letter, candidate.name[:1]) {
			return scale(number, candidate.size, errSize)
		}
	}
	return 0, errSize
}

// FormatSize formats a number of bytes exactly, in the largest unit that divides it, such as "64MiB".
func FormatSize(size int64) string {
	for _, unit := range sizeUnits {
		if size != 0 && size%unit.size == 0 {
			return strconv.FormatInt(size/unit.size, 10) + unit.name
		}
	}
	return strconv.FormatInt(size, 10)
}

// RoundSize formats a number of bytes for display, with at most one decimal, such as "812 B" or "3.4 MiB".
func RoundSize(size int64) string {
	for _, unit := range sizeUnits {
		if size >= unit.size {
			return fmt.Sprintf("%.1f %s", float64(size)/float64(unit.size), unit.name)
		}
	}
	return strconv.FormatInt(size, 10) + " B"
}
