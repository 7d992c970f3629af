package value

import (
	"errors"
	"fmt"
	"math"
	"math/big"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// Integer is the type of a count.
type Integer interface {
	~int | ~int32 | ~int64 | ~uint | ~uint32 | ~uint64
}

// maxNumber is the most characters in a number with a unit. It bounds the cost of exact arithmetic on untrusted input.
const maxNumber = 64

var errTooLarge = errors.New("is too large")

// ParseCount parses a decimal integer from low to high, such as 100_000. low must not be negative.
func ParseCount[T Integer](text string, low, high T) (T, error) {
	digits, negative := cutSign(clean(text))
	count, err := strconv.ParseUint(digits, 10, 64)

	belowZero := negative && count > 0 // "-0" is a valid way to write 0
	inRange := !belowZero && uint64(low) <= count && count <= uint64(high)
	if err != nil || !inRange {
		return 0, fmt.Errorf("expected a number from %d to %d", low, high)
	}
	return T(count), nil
}

// ParseRate parses 50, 50/s, 300/min or 1/10s, and returns events per second. The result is finite and not negative.
func ParseRate(text string) (float64, error) {
	const expected = "expected a rate such as 50, 50/s or 300/min"

	number, periodText, hasPeriod := strings.Cut(text, "/")
	events, err := strconv.ParseFloat(clean(number), 64)
	if err != nil {
		return 0, errors.New(expected)
	}

	period := time.Second
	if hasPeriod {
		period, err = ParsePeriod(periodText)
		if err != nil || period <= 0 {
			return 0, errors.New(expected)
		}
	}

	rate := events / period.Seconds()
	inRange := rate >= 0 && rate <= math.MaxFloat64 // also false for NaN
	if !inRange {
		return 0, errors.New(expected)
	}
	return rate, nil
}

// clean removes surrounding white space, and each underscore that is between two digits.
func clean(text string) string {
	text = strings.TrimSpace(text)
	if !strings.Contains(text, "_") {
		return text
	}

	isDigitAt := func(i int) bool {
		if i < 0 || i >= len(text) {
			return false
		}
		return '0' <= text[i] && text[i] <= '9'
	}

	var cleaned strings.Builder
	for i := range len(text) {
		separatesDigits := text[i] == '_' && isDigitAt(i-1) && isDigitAt(i+1)
		if !separatesDigits {
			cleaned.WriteByte(text[i])
		}
	}
	return cleaned.String()
}

// cutSign removes a leading + or - from text, and reports whether it was a minus.
func cutSign(text string) (rest string, negative bool) {
	rest, negative = strings.CutPrefix(text, "-")
	if negative {
		return rest, true
	}
	return strings.TrimPrefix(text, "+"), false
}

// cutQuantity splits "1.5 h 30 min" into "1.5", "h" and "30 min".
func cutQuantity(text string) (number, unit, rest string) {
	afterNumber := strings.TrimLeft(text, "0123456789.")
	number = strings.TrimSuffix(text, afterNumber)

	unitAndRest := strings.TrimSpace(afterNumber)
	afterUnit := strings.TrimLeftFunc(unitAndRest, unicode.IsLetter)
	unit = strings.TrimSuffix(unitAndRest, afterUnit)

	return number, unit, strings.TrimSpace(afterUnit)
}

// scale multiplies a number from cutQuantity by unit exactly, and rounds down. It returns the error malformed if the
// number is invalid or too long, and errTooLarge if the product overflows an int64.
func scale(number string, unit int64, malformed error) (int64, error) {
	if len(number) > maxNumber {
		return 0, malformed
	}

	fraction, ok := new(big.Rat).SetString(number)
	if !ok {
		return 0, malformed
	}

	// For example, "1.5" is the fraction 3/2, so a unit of 1024 gives 1024 * 3 / 2.
	product := big.NewInt(unit)
	product.Mul(product, fraction.Num())
	product.Quo(product, fraction.Denom())
	if !product.IsInt64() {
		return 0, errTooLarge
	}
	return product.Int64(), nil
}
