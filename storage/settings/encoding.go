package settings

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"
)

// Append appends the encoding of the settings in values.Has to buf. Each setting is
//
//	tag u8, then an unsigned varint (tags below 0x20) or a length-prefixed byte string
//
// in the order of definitions. Durations are in ms, and a rate is the bits of a float64. Unset settings are omitted.
func Append(buf []byte, values *Values) []byte {
	for i := range definitions {
		if !values.isSet(i) {
			continue
		}

		buf = append(buf, definitions[i].tag)
		buf = appendSetting(buf, definitions[i].at(values))
	}
	return buf
}

// appendSetting appends the encoding of field, a pointer to a field of Values. A plain number or duration is a varint.
// The other types have tags from 0x20 on, for which the format requires a length prefix, even around a single varint.
func appendSetting(buf []byte, field any) []byte {
	switch setting := field.(type) {
	case *time.Duration:
		buf = binary.AppendUvarint(buf, uint64(setting.Milliseconds()))
	case *uint32:
		buf = binary.AppendUvarint(buf, uint64(*setting))
	case *int64:
		buf = binary.AppendUvarint(buf, uint64(*setting))
	case *float64:
		buf = binary.AppendUvarint(buf, math.Float64bits(*setting))
	case *Backoff:
		fromMillis := uint64(setting.From.Milliseconds())
		toMillis := uint64(setting.To.Milliseconds())
		nested := appendNumbers(nil, uint64(setting.Kind), fromMillis, toMillis)
		buf = appendLengthPrefixed(buf, nested)
	case *Position:
		nested := appendNumbers(nil, uint64(*setting))
		buf = appendLengthPrefixed(buf, nested)
	case *GroupLimit:
		nested := appendNumbers(nil, setting.Number())
		buf = appendLengthPrefixed(buf, nested)
	case *Pause:
		buf = appendLengthPrefixed(buf, encodePause(setting))
	}
	return buf
}

// Flags of an encoded Pause.
const (
	pausesEnqueue = 1
	pausesReserve = 2
)

// encodePause encodes a pause as three varints (flags, start, end) and two length-prefixed strings (reason, author).
func encodePause(pause *Pause) []byte {
	flags := uint64(0)
	if pause.Enqueue {
		flags |= pausesEnqueue
	}
	if pause.Reserve {
		flags |= pausesReserve
	}

	buf := appendNumbers(nil, flags, uint64(pause.Since), uint64(pause.Until))
	buf = appendLengthPrefixed(buf, []byte(pause.Reason))
	return appendLengthPrefixed(buf, []byte(pause.By))
}

// appendNumbers appends each number as an unsigned varint.
func appendNumbers(buf []byte, numbers ...uint64) []byte {
	for _, number := range numbers {
		buf = binary.AppendUvarint(buf, number)
	}
	return buf
}

func appendLengthPrefixed(buf, data []byte) []byte {
	buf = binary.AppendUvarint(buf, uint64(len(data)))
	return append(buf, data...)
}

// Decode reads settings that Append has encoded, each as a tag byte and a value. An unknown tag is an error, because no
// server may ignore part of a record.
func Decode(buf []byte) (Values, error) {
	var values Values
	d := decoder{buf: buf}
	next := 0 // index in definitions, whose order the tags must follow

	for len(d.buf) > 0 {
		tag := d.buf[0]
		d.buf = d.buf[1:]
		i, ok := indexOfTag(tag, next)
		if !ok {
			return Values{}, fmt.Errorf("setting with tag %d is unknown, or out of order", tag)
		}

		field := definitions[i].at(&values)
		d.readSetting(field)
		if d.err != nil {
			return Values{}, fmt.Errorf("settings: %w", d.err)
		}

		values.markSet(i)
		next = i + 1
	}
	return values, nil
}

// indexOfTag searches definitions[from:] for the setting with this tag, and returns its index in definitions.
func indexOfTag(tag byte, from int) (int, bool) {
	for i := from; i < len(definitions); i++ {
		if definitions[i].tag == tag {
			return i, true
		}
	}
	return 0, false
}

// decoder reads values; after its first error it returns zeros.
type decoder struct {
	buf []byte
	err error
}

// readSetting decodes one setting into field, a pointer to a field of Values.
func (d *decoder) readSetting(field any) {
	switch setting := field.(type) {
	case *time.Duration:
		*setting = d.duration()
	case *uint32:
		*setting = uint32(d.numberUpTo(math.MaxUint32))
	case *int64:
		*setting = int64(d.numberUpTo(math.MaxInt64))
	case *float64:
		d.readRate(setting)
	case *Backoff:
		d.readBackoff(setting)
	case *Position:
		d.readPosition(setting)
	case *GroupLimit:
		d.readGroupLimit(setting)
	case *Pause:
		d.readPause(setting)
	}
}

// readRate decodes a rate, which must be 0 or from minRate to maxRate.
func (d *decoder) readRate(dst *float64) {
	rate := math.Float64frombits(d.numberUpTo(math.MaxUint64))
	inRange := rate >= minRate && rate <= maxRate // false for NaN
	if rate != 0 && !inRange {
		d.fail(errors.New("rate out of range"))
	}

	*dst = rate
}

// readPosition decodes a Position, stored as a length-prefixed varint, into dst.
func (d *decoder) readPosition(dst *Position) {
	nested := decoder{buf: d.bytes(), err: d.err}
	*dst = Position(nested.numberUpTo(uint64(PositionBack)))
	d.finishNested(nested)
}

// readGroupLimit decodes a GroupLimit, stored as a length-prefixed varint, into dst.
func (d *decoder) readGroupLimit(dst *GroupLimit) {
	nested := decoder{buf: d.bytes(), err: d.err}
	number := nested.numberUpTo(math.MaxUint64)
	limit, err := GroupLimitOf(number)
	if err != nil {
		nested.fail(err)
	}

	*dst = limit
	d.finishNested(nested)
}

// readBackoff decodes a length-prefixed Backoff into dst, and checks that its delays suit its kind.
func (d *decoder) readBackoff(dst *Backoff) {
	nested := decoder{buf: d.bytes(), err: d.err}
	*dst = Backoff{
		Kind: BackoffKind(nested.numberUpTo(uint64(BackoffSidekiq))),
		From: nested.duration(),
		To:   nested.duration(),
	}

	reversed := dst.From > dst.To && dst.Kind == BackoffDouble
	needsDelay := dst.Kind == BackoffFixed || dst.Kind == BackoffDouble
	lacksDelay := needsDelay && dst.From == 0
	if reversed || lacksDelay {
		nested.fail(errors.New("backoff out of range"))
	}

	d.finishNested(nested)
}

// readPause decodes a length-prefixed Pause into dst. See encodePause for the layout.
func (d *decoder) readPause(dst *Pause) {
	nested := decoder{buf: d.bytes(), err: d.err}
	flags := nested.numberUpTo(pausesEnqueue | pausesReserve)

	*dst = Pause{
		Enqueue: flags&pausesEnqueue != 0,
		Reserve: flags&pausesReserve != 0,
		Since:   int64(nested.numberUpTo(math.MaxInt64)),
		Until:   int64(nested.numberUpTo(math.MaxInt64)),
		Reason:  string(nested.bytes()),
		By:      string(nested.bytes()),
	}
	d.finishNested(nested)
}

// numberUpTo reads an unsigned varint. If that is invalid or above maximum, it records an error and returns 0.
func (d *decoder) numberUpTo(maximum uint64) uint64 {
	number, size := binary.Uvarint(d.buf)
	if size <= 0 {
		d.fail(errors.New("truncated"))
		return 0
	}
	d.buf = d.buf[size:]

	if number > maximum {
		d.fail(errors.New("number out of range"))
		return 0
	}
	return number
}

// duration reads a duration that is stored in milliseconds, and is at most maxDuration.
func (d *decoder) duration() time.Duration {
	maxMillis := uint64(maxDuration.Milliseconds())
	millis := d.numberUpTo(maxMillis)
	return time.Duration(millis) * time.Millisecond
}

// bytes reads a length-prefixed byte string. The result points into the input.
func (d *decoder) bytes() []byte {
	length := d.numberUpTo(uint64(len(d.buf)))
	if length > uint64(len(d.buf)) { // check again, because reading the length has shortened d.buf
		d.fail(errors.New("truncated"))
		return nil
	}

	data := d.buf[:length]
	d.buf = d.buf[length:]
	return data
}

// finishNested ends the reading of a value that had a decoder of its own. It fails d if that decoder has an error or
// unread bytes.
func (d *decoder) finishNested(nested decoder) {
	switch {
	case nested.err != nil:
		d.fail(nested.err)
	case len(nested.buf) > 0:
		d.fail(errors.New("trailing bytes"))
	}
}

// fail records err, unless there is an earlier error, and discards the input so that later reads return zeros.
func (d *decoder) fail(err error) {
	if d.err == nil {
		d.err = err
	}
	d.buf = nil
}
