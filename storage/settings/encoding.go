package settings

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"
)

// Append appends the encoding of the settings in v.Has to b. Each setting is
//
//	tag u8, then an unsigned varint (tags below 0x20) or a length-prefixed byte string
//
// in the order of the tags. Durations are in ms, and the rate is the bits of a float64. An empty v appends nothing.
func Append(b []byte, v *Values) []byte {
	for i := range definitions {
		if !v.isSet(i) {
			continue
		}

		b = append(b, definitions[i].tag)
		b = appendSetting(b, definitions[i].at(v))
	}
	return b
}

// appendSetting appends the encoding of field, a pointer to a field of Values. A plain number or duration is a varint.
// The other types have tags from 0x20 on, for which the format requires a length prefix, even around a single varint.
func appendSetting(b []byte, field any) []byte {
	switch p := field.(type) {
	case *time.Duration:
		b = binary.AppendUvarint(b, uint64(p.Milliseconds()))
	case *uint32:
		b = binary.AppendUvarint(b, uint64(*p))
	case *int64:
		b = binary.AppendUvarint(b, uint64(*p))
	case *float64:
		b = binary.AppendUvarint(b, math.Float64bits(*p))
	case *Backoff:
		nested := appendNumbers(nil, uint64(p.Kind), uint64(p.From.Milliseconds()), uint64(p.To.Milliseconds()))
		b = appendLengthPrefixed(b, nested)
	case *Position:
		b = appendLengthPrefixed(b, appendNumbers(nil, uint64(*p)))
	case *GroupLimit:
		b = appendLengthPrefixed(b, appendNumbers(nil, p.Number()))
	case *Pause:
		b = appendLengthPrefixed(b, encodePause(p))
	}
	return b
}

// Flags of an encoded Pause.
const (
	pausesEnqueue = 1
	pausesReserve = 2
)

func encodePause(p *Pause) []byte {
	flags := uint64(0)
	if p.Enqueue {
		flags |= pausesEnqueue
	}
	if p.Reserve {
		flags |= pausesReserve
	}
	pause := appendNumbers(nil, flags, uint64(p.Since), uint64(p.Until))
	return appendLengthPrefixed(appendLengthPrefixed(pause, []byte(p.Reason)), []byte(p.By))
}

func appendNumbers(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

func appendLengthPrefixed(b, s []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// Decode reads settings that Append has encoded, each as a tag byte and a value. An unknown tag is an error, because no
// server may ignore part of a record.
func Decode(b []byte) (Values, error) {
	var v Values
	d := decoder{buf: b}
	next := 0 // index in definitions, whose order the tags must follow
	for len(d.buf) > 0 {
		tag := d.buf[0]
		d.buf = d.buf[1:]
		i, ok := indexOfTag(tag, next)
		if !ok {
			return Values{}, fmt.Errorf("setting with tag %d is unknown, or out of order", tag)
		}

		field := definitions[i].at(&v)
		d.readSetting(field)
		if d.err != nil {
			return Values{}, fmt.Errorf("settings: %w", d.err)
		}
		v.markSet(i)
		next = i + 1
	}
	return v, nil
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
	switch p := field.(type) {
	case *time.Duration:
		*p = d.duration()
	case *uint32:
		*p = uint32(d.numberUpTo(math.MaxUint32))
	case *int64:
		*p = int64(d.numberUpTo(math.MaxInt64))
	case *float64:
		d.readRate(p)
	case *Backoff:
		d.readBackoff(p)
	case *Position:
		d.readPosition(p)
	case *GroupLimit:
		d.readGroupLimit(p)
	case *Pause:
		d.readPause(p)
	}
}

// readRate decodes a rate, which must be 0 or from minRate to maxRate.
func (d *decoder) readRate(p *float64) {
	rate := math.Float64frombits(d.numberUpTo(math.MaxUint64))
	inRange := rate >= minRate && rate <= maxRate // false for NaN
	if rate != 0 && !inRange {
		d.fail(errors.New("rate out of range"))
	}
	*p = rate
}

// readPosition decodes a nested Position.
func (d *decoder) readPosition(p *Position) {
	nested := decoder{buf: d.bytes(), err: d.err}
	*p = Position(nested.numberUpTo(uint64(PositionBack)))
	d.finishNested(nested)
}

// readGroupLimit decodes a nested GroupLimit.Number.
func (d *decoder) readGroupLimit(p *GroupLimit) {
	nested := decoder{buf: d.bytes(), err: d.err}
	number := nested.numberUpTo(math.MaxUint64)
	limit, err := GroupLimitOf(number)
	if err != nil {
		nested.fail(err)
	}
	*p = limit
	d.finishNested(nested)
}

func (d *decoder) readBackoff(p *Backoff) {
	in := decoder{buf: d.bytes(), err: d.err}
	*p = Backoff{Kind: BackoffKind(in.numberUpTo(uint64(BackoffSidekiq))), From: in.duration(), To: in.duration()}
	reversed := p.From > p.To && p.Kind == BackoffDouble
	lacksDelay := p.From == 0 && (p.Kind == BackoffFixed || p.Kind == BackoffDouble)
	if reversed || lacksDelay {
		in.fail(errors.New("backoff out of range"))
	}
	d.finishNested(in)
}

func (d *decoder) readPause(p *Pause) {
	in := decoder{buf: d.bytes(), err: d.err}
	flags := in.numberUpTo(pausesEnqueue | pausesReserve)
	*p = Pause{
		Enqueue: flags&pausesEnqueue != 0,
		Reserve: flags&pausesReserve != 0,
		Since:   int64(in.numberUpTo(math.MaxInt64)),
		Until:   int64(in.numberUpTo(math.MaxInt64)),
		Reason:  string(in.bytes()),
		By:      string(in.bytes()),
	}
	d.finishNested(in)
}

// numberUpTo reads a number up to high.
func (d *decoder) numberUpTo(high uint64) uint64 {
	v, n := binary.Uvarint(d.buf)
	if n <= 0 {
		d.fail(errors.New("truncated"))
		return 0
	}
	d.buf = d.buf[n:]
	if v > high {
		d.fail(errors.New("number out of range"))
		return 0
	}
	return v
}

func (d *decoder) duration() time.Duration {
	return time.Duration(d.numberUpTo(uint64(maxDuration.Milliseconds()))) * time.Millisecond
}

// bytes reads a length-prefixed byte string. The result points into the input.
func (d *decoder) bytes() []byte {
	n := d.numberUpTo(uint64(len(d.buf)))
	if n > uint64(len(d.buf)) { // reading the length has shortened d.b
		d.fail(errors.New("truncated"))
		return nil
	}
	s := d.buf[:n]
	d.buf = d.buf[n:]
	return s
}

// finishNested finishes a nested value that was read with in. It fails d if in has an error or unread bytes.
func (d *decoder) finishNested(in decoder) {
	if in.err == nil && len(in.buf) > 0 {
		in.err = errors.New("trailing bytes")
	}
	if in.err != nil {
		d.fail(in.err)
	}
}

func (d *decoder) fail(err error) {
	if d.err == nil {
		d.err = err
	}
	d.buf = nil
}
