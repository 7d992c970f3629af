package history

import (
	"bytes"
	"encoding/binary"
	"math"
)

// colFailed has frames of its own after all slots, so that earlier releases, which do not know it, can use the
// same file:
//
//	432 of 2,016 bytes   crc32c of the slot's frame u32 | for each row, the upper half of an f32
//
// The checksum shows whether an earlier release has rewritten the slot since. Half an f32 is exact for counts up to
// 256, and accurate to 0.4% above that.
const (
	checksumSize = 4
	failuresSize = frameHeaderSize + checksumSize + (firstQueue+maxQueues)*2
	slotCount    = 120 + 144 + 168
	failuresAt   = slotsAt + slotCount*slotSize
)

// failuresOffset returns where the file stores the failure counts of a slot.
func failuresOffset(timeRange Range, slotIndex uint64) int64 {
	slotsBefore := (slotOffset(timeRange, slotIndex) - slotsAt) / slotSize // in all ranges
	return failuresAt + slotsBefore*failuresSize
}

// encodeFailures appends a frame with the slot's failure counts to buf, which must be empty. It includes the checksum
// of slotFrame, the encoded slot, so that a reader can tell whether the two belong together.
func (s *slot) encodeFailures(buf, slotFrame []byte) []byte {
	buf = append(buf, make([]byte, frameHeaderSize)...) // finishFrame fills this in
	buf = append(buf, slotFrame[:checksumSize]...)

	for i := range s.rows {
		// Only the upper 16 bits of each float32 are stored.
		const roundToNearest = 1 << 15
		bits := math.Float32bits(s.rows[i].values[colFailed])
		upperHalf := uint16((bits + roundToNearest) >> 16)
		buf = binary.LittleEndian.AppendUint16(buf, upperHalf)
	}

	return finishFrame(buf)
}

// decodeFailures sets the failure count of each row of s. payload holds the checksum with which slotFrame, the encoded
// slot, begins, and then the upper 16 bits of a float32 for each row. If payload does not match the slot, the counts
// are NaN.
func (s *slot) decodeFailures(payload, slotFrame []byte) {
	const bytesPerCount = 2
	counts, matchesSlot := bytes.CutPrefix(payload, slotFrame[:checksumSize])
	valid := matchesSlot && len(counts) == bytesPerCount*len(s.rows)

	for i := range s.rows {
		count := float32(math.NaN())
		if valid {
			upperHalf := binary.LittleEndian.Uint16(counts[bytesPerCount*i:])
			count = math.Float32frombits(uint32(upperHalf) << 16)
		}
		s.rows[i].values[colFailed] = count
	}
}
