package settings

import (
	"fmt"
	"strconv"

	"qserver/internal/value"
)

// GroupLimit is how many messages of one message group may be reserved at once: a positive number, or one of the
// constants. The zero value means unset. The values are part of the log's format.
type GroupLimit int32

// The limits that are not numbers, and the highest one that is.
const (
	GroupUnlimited GroupLimit = -1
	GroupOrdered   GroupLimit = -2 // one at a time, and a retry keeps its slot
	MaxGroupLimit  GroupLimit = 1_000_000
)

// ParseGroupLimit parses a positive number, "ordered" or "none".
func ParseGroupLimit(text string) (GroupLimit, error) {
	switch {
	case value.Word(text) == "ordered":
		return GroupOrdered, nil
	case value.IsNone(text):
		return GroupUnlimited, nil
	}

	limit, err := value.ParseCount(text, 1, uint64(MaxGroupLimit))
	if err != nil {
		return 0, fmt.Errorf("expected a number from 1 to %d, ordered or none", MaxGroupLimit)
	}
	return GroupLimit(limit), nil
}

// String returns l as ParseGroupLimit accepts it. An unset limit is "none".
func (l GroupLimit) String() string {
	switch {
	case l == GroupOrdered:
		return "ordered"
	case l <= 0:
		return "none"
	}
	return strconv.Itoa(int(l))
}

// Valid reports whether l is the zero value or a result of ParseGroupLimit.
func (l GroupLimit) Valid() bool { return l >= GroupOrdered && l <= MaxGroupLimit }

// Slots returns how many messages l allows to be reserved at once, or 0 for no limit.
func (l GroupLimit) Slots() int32 {
	if l == GroupOrdered {
		return 1
	}
	return max(0, int32(l)) // GroupUnlimited is negative
}

// Number returns the zigzag encoding of l, for storing it as an unsigned varint: 0, -1, 1, -2, 2 become 0, 1, 2, 3, 4.
func (l GroupLimit) Number() uint64 { return uint64(l<<1 ^ l>>31) }

// GroupLimitOf decodes a result of GroupLimit.Number. It returns an error if no valid limit has that number.
func GroupLimitOf(number uint64) (GroupLimit, error) {
	// Undo the zigzag encoding: 0, 1, 2, 3, 4 become 0, -1, 1, -2, 2.
	limit := GroupLimit(number>>1) ^ -GroupLimit(number&1)

	overflowed := limit.Number() != number
	if !limit.Valid() || overflowed {
		return 0, fmt.Errorf("unknown group limit %d", number)
	}
	return limit, nil
}
