package backupfile

import (
	"bytes"
	"encoding/json"
	"hash/crc32"
	"io"

	"github.com/klauspost/compress/zstd"
)

// Writer writes a backup. It does all its work in the calling goroutine, and compresses block by block rather than a chunk at once, so
// that the caller can pace it in short steps.
type Writer struct {
	output  io.Writer
	encoder *zstd.Encoder
	sum     uint32
	filled  int          // bytes of the current chunk
	packed  bytes.Buffer // the encoder's output for that chunk
	frame   []byte
}

// NewWriter starts a backup in w by writing its preamble and header.
func NewWriter(w io.Writer, header Header) (*Writer, error) {
	headerJSON, err := json.Marshal(header)
	if err != nil {
		return nil, err
	}

	backup := &Writer{output: w}
	backup.encoder, err = zstd.NewWriter(&backup.packed,
		zstd.WithEncoderLevel(zstd.SpeedFastest),
		zstd.WithEncoderConcurrency(1),
		zstd.WithWindowSize(chunkSize),
	)
	if err != nil {
		return nil, err
	}

	preamble := le.AppendUint32([]byte(magic), version)
	if err := backup.writeChecksummed(preamble); err != nil {
		return nil, err
	}
	return backup, backup.writeFrame(kindHeader, headerJSON)
}

// Progress writes a frame that tells the reader how many bytes of the tree the server has verified.
func (w *Writer) Progress(done, total int64) error {
	payload := le.AppendUint64(nil, uint64(done))
	payload = le.AppendUint64(payload, uint64(total))
	return w.writeFrame(kindProgress, payload)
}

// Checkpointing reports how many records the server's checkpoint has yet to write before the snapshot.
func (w *Writer) Checkpointing(records uint64) error {
	const noTotal = 0 // tells the reader that the count is of records
	return w.Progress(int64(records), noTotal)
}

// BeginTree writes the frame that describes the tree. Call it before Write.
func (w *Writer) BeginTree(tree Tree) error {
	payload, err := json.Marshal(tree)
	if err != nil {
		return err
	}

	return w.writeFrame(kindTree, payload)
}

// Write compresses bytes of the store's tree file into the backup. Every chunkSize bytes of input become one frame.
func (w *Writer) Write(data []byte) (written int, err error) {
	for len(data) > 0 {
		freeInChunk := chunkSize - w.filled
		part := data[:min(len(data), freeInChunk)]

		consumed, err := w.encoder.Write(part)
		data = data[consumed:]
		written += consumed
		w.filled += consumed
		if err != nil {
			return written, err
		}

		if w.filled == chunkSize {
			if err := w.flush(); err != nil {
				return written, err
			}
		}
	}
	return written, nil
}

// flush writes the current chunk, unless it is empty, as a data frame, and starts the next.
func (w *Writer) flush() error {
	if w.filled == 0 {
		return nil
	}

	if err := w.encoder.Close(); err != nil {
		return err
	}

	err := w.writeFrame(kindData, w.packed.Bytes())
	w.filled = 0
	w.packed.Reset()
	w.encoder.Reset(&w.packed)
	return err
}

// Finish completes the backup by writing its last chunk and the end frame.
func (w *Writer) Finish() error {
	if err := w.flush(); err != nil {
		return err
	}
	return w.writeFrame(kindEnd, nil)
}

// Failure returns the frame that tells the reader why the backup ends here. It must follow the last write that
// succeeded.
func (w *Writer) Failure(cause error) []byte {
	frame := appendFrame(nil, kindFailure, []byte(cause.Error()))
	frame, _ = w.appendChecksum(frame)
	return frame
}

// appendFrame appends a frame without its checksum: the kind, the payload's length in 4 bytes, and the payload.
func appendFrame(dst []byte, kind byte, payload []byte) []byte {
	dst = append(dst, kind)
	dst = le.AppendUint32(dst, uint32(len(payload)))
	return append(dst, payload...)
}

// writeFrame writes one frame and its checksum.
func (w *Writer) writeFrame(kind byte, payload []byte) error {
	w.frame = appendFrame(w.frame[:0], kind, payload)
	return w.writeChecksummed(w.frame)
}

// writeChecksummed writes data and its checksum in one call.
func (w *Writer) writeChecksummed(data []byte) error {
	data, sum := w.appendChecksum(data)
	if _, err := w.output.Write(data); err != nil {
		return err
	}

	w.sum = sum
	return nil
}

// appendChecksum appends the running checksum to data, and also returns that checksum. It does not update w.sum.
func (w *Writer) appendChecksum(data []byte) ([]byte, uint32) {
	sum := crc32.Update(w.sum, castagnoli, data)
	return le.AppendUint32(data, sum), sum
}
