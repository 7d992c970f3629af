package backupfile

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"github.com/klauspost/compress/zstd"

	"qserver/storage/datadir"
)

// Errors of a Reader. These, and the errors for corrupt files, wrap datadir.ErrCorrupt. The error for a file in a newer
// format wraps datadir.ErrNewerFormat.
var (
	ErrNoBackup  error = invalid("not a qserver backup")
	ErrTruncated error = invalid("the backup is truncated")
)

type invalid string

func (e invalid) Error() string { return string(e) }
func (e invalid) Unwrap() error { return datadir.ErrCorrupt }

// ErrFailed is wrapped by the error for a backup that its server could not complete.
var ErrFailed error = invalid("the server could not complete the backup")

// Progress is called for each progress or data frame with the name of the current step. done and total are bytes of the
// tree. If total is 0, done is the number of records that the server's checkpoint has yet to write.
type Progress = func(step string, done, total int64)

// Reader reads a backup and verifies its checksums.
type Reader struct {
	Header Header
	Tree   Tree // set by Copy and Unpack

	input     *bufio.Reader
	sum       uint32
	offset    int64  // of the next byte
	rawHeader []byte // the preamble and the header frame
	rawFrame  []byte // the last frame, with its checksum
}

// MagicLen is how many bytes identify a backup.
const MagicLen = int64(len(magic))

// HasMagic reports whether a file is a backup, possibly truncated. head is its first MagicLen bytes, or all of a
// shorter file.
func HasMagic(head []byte) bool { return bytes.HasPrefix([]byte(magic), head) }

// NewReader checks that from starts like a backup in a supported format, and reads its header.
func NewReader(from io.Reader) (*Reader, error) {
	const bufferSize = 64 << 10
	r := &Reader{input: bufio.NewReaderSize(from, bufferSize)}

	if err := r.checkMagic(); err != nil {
		return nil, err
	}
	if err := r.readPreamble(); err != nil {
		return nil, err
	}
	if err := r.readHeader(); err != nil {
		return nil, err
	}

	return r, nil
}

// readPreamble reads the magic and the 4-byte format version, and keeps their raw bytes in r.rawHeader for Copy.
func (r *Reader) readPreamble() error {
	const versionLen = 4
	if err := r.readChecksummed(len(magic) + versionLen); err != nil {
		return err
	}

	fileVersion := le.Uint32(r.rawFrame[len(magic):])
	if fileVersion > version {
		return fmt.Errorf("%w (backup format %d; this version reads up to %d)",
			datadir.ErrNewerFormat, fileVersion, version)
	}

	r.rawHeader = slices.Clone(r.rawFrame)
	return nil
}

// readHeader decodes the first frame, which is JSON, into r.Header, and appends its raw bytes to r.rawHeader.
func (r *Reader) readHeader() error {
	kind, payload, err := r.readFrame()
	if err != nil {
		return err
	}

	if kind == kindFailure { // the server could not even write the header
		return fmt.Errorf("%w: %s", ErrFailed, payload)
	}
	if kind != kindHeader {
		return r.corruptionError("it has no header")
	}
	if err := json.Unmarshal(payload, &r.Header); err != nil {
		return r.corruptionError("it has no header")
	}

	r.rawHeader = append(r.rawHeader, r.rawFrame...)
	return nil
}

// checkMagic returns an error unless the input starts like a backup. It consumes nothing.
func (r *Reader) checkMagic() error {
	const gzipMagic = "\x1f\x8b"

	start, err := r.input.Peek(len(magic))
	switch {
	case err != nil && err != io.EOF:
		return err
	case len(start) == 0:
		return fmt.Errorf("%w: it is empty", ErrNoBackup)
	case bytes.HasPrefix(start, []byte(gzipMagic)):
		return fmt.Errorf("%w: it is compressed with gzip; run gunzip first", ErrNoBackup)
	case !HasMagic(start):
		return ErrNoBackup
	}
	return nil
}

// Size returns how many bytes of the backup have been read so far.
func (r *Reader) Size() int64 { return r.offset }

// corruptionError returns the error for invalid content, with the offset that the reader has reached.
func (r *Reader) corruptionError(reason string) error {
	return invalid(fmt.Sprintf("the backup is corrupt before offset %d: %s", r.offset, reason))
}

// readError turns an early end of the input into ErrTruncated, and returns other errors unchanged.
func (r *Reader) readError(err error) error {
	if err == io.EOF || errors.Is(err, io.ErrUnexpectedEOF) {
		return ErrTruncated
	}
	return err
}

// readChecksummed reads size bytes and their checksum into r.rawFrame, and verifies the checksum.
func (r *Reader) readChecksummed(size int) error {
	frameLen := size + crc32.Size
	r.rawFrame = slices.Grow(r.rawFrame[:0], frameLen)[:frameLen]
	if _, err := io.ReadFull(r.input, r.rawFrame); err != nil {
		return r.readError(err)
	}
	r.offset += int64(len(r.rawFrame))

	// The checksum continues from that of the previous frame.
	r.sum = crc32.Update(r.sum, castagnoli, r.rawFrame[:size])
	storedSum := le.Uint32(r.rawFrame[size:])
	if r.sum != storedSum {
		return r.corruptionError("checksum mismatch")
	}
	return nil
}

// readFrame reads and verifies one frame. The payload is valid until the next read.
func (r *Reader) readFrame() (kind byte, payload []byte, err error) {
	const headLen = 5 // 1 byte for the kind, and 4 for the payload's length
	head, err := r.input.Peek(headLen)
	if err != nil {
		return 0, nil, r.readError(err)
	}

	payloadLen := le.Uint32(head[1:])
	if payloadLen > maxPayload {
		r.offset += headLen
		return 0, nil, r.corruptionError("invalid frame length")
	}

	if err := r.readChecksummed(headLen + int(payloadLen)); err != nil {
		return 0, nil, err
	}

	kind = r.rawFrame[0]
	payload = r.rawFrame[headLen:][:payloadLen]
	return kind, payload, nil
}

// forEachFrame reads and validates the rest of the backup, and calls use for each frame. The end frame reaches use only
// if the whole backup is valid.
//
// Data frames carry compressed chunks of the tree, the store's database file. For these, size is the uncompressed size,
// and progress is reported under progressLabel. For other frames, size is 0.
func (r *Reader) forEachFrame(progressLabel string, progress Progress, use func(payload []byte, size int) error) error {
	var treeOffset int64
	for {
		kind, payload, err := r.readFrame()
		if err != nil {
			return err
		}
		if err := r.acceptFrame(kind, payload, treeOffset); err != nil {
			return err
		}

		size := 0
		switch kind {
		case kindProgress:
			reportServerProgress(payload, progress)
		case kindData:
			size = int(min(chunkSize, r.Tree.Bytes-treeOffset))
			treeOffset += int64(size)
			progress(progressLabel, treeOffset, r.Tree.Bytes)
		case kindEnd:
			return use(payload, 0)
		}

		if err := use(payload, size); err != nil {
			return err
		}
	}
}

// acceptFrame returns an error unless a frame is valid after treeOffset bytes of the store's tree file. The tree frame,
// which it decodes into r.Tree, announces the file's size. Data frames carry it in chunks, and the end frame follows.
func (r *Reader) acceptFrame(kind byte, payload []byte, treeOffset int64) error {
	const progressSize = 2 * 8 // a count and a total
	treeAnnounced := r.Tree.Bytes != 0
	treeComplete := treeOffset > 0 && treeOffset == r.Tree.Bytes

	switch {
	case kind == kindFailure:
		return fmt.Errorf("%w: %s", ErrFailed, payload)
	case kind == kindProgress && len(payload) == progressSize:
		return nil
	case kind == kindTree && !treeAnnounced:
		return r.decodeTreeFrame(payload)
	case kind == kindData && treeOffset < r.Tree.Bytes:
		return nil
	case kind == kindEnd && treeComplete:
		return r.expectEOF()
	}
	return r.corruptionError("unexpected frame")
}

// decodeTreeFrame sets r.Tree, and raises the header's LSN to the tree's.
func (r *Reader) decodeTreeFrame(payload []byte) error {
	if err := json.Unmarshal(payload, &r.Tree); err != nil {
		return r.corruptionError("unexpected frame")
	}

	// A header that was sent before the snapshot existed has only a lower bound of the LSN.
	r.Header.LSN = max(r.Header.LSN, r.Tree.LSN)
	return nil
}

// reportServerProgress passes the two numbers of a progress frame to progress.
func reportServerProgress(payload []byte, progress Progress) {
	count := int64(le.Uint64(payload))
	total := int64(le.Uint64(payload[8:]))

	if total == 0 {
		progress("records left for the server's checkpoint", count, 0)
	} else {
		progress("verifying on the server", count, total)
	}
}

// expectEOF returns an error unless the input ends here.
func (r *Reader) expectEOF() error {
	_, err := r.input.ReadByte()
	switch err {
	case io.EOF:
		return nil
	case nil:
		return invalid(fmt.Sprintf("the backup is followed by other data at offset %d", r.offset))
	default:
		return r.readError(err)
	}
}

// Copy writes the whole backup to w. After an error, what it has written lacks the end frame.
func (r *Reader) Copy(w io.Writer, progress Progress) error {
	if _, err := w.Write(r.rawHeader); err != nil {
		return err
	}

	return r.forEachFrame("copying", progress, func([]byte, int) error {
		// Copy the whole frame as it was read, with its checksum, rather than only its payload.
		_, err := w.Write(r.rawFrame)
		return err
	})
}

// unpackers is how many chunks Unpack decompresses and writes at once.
const unpackers = 4

// decoderSlack keeps the decoder on its fast path, which needs room for another whole block unless the frame states its size.
const decoderSlack = 128<<10 + 64

// Unpack decompresses the store's tree file from the backup, and writes it to w. No write is in progress when it
// returns.
func (r *Reader) Unpack(w io.WriterAt, progress Progress) error {
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(unpackers), zstd.WithDecoderMaxMemory(maxPayload))
	if err != nil {
		return err
	}
	defer decoder.Close()

	chunks := newChunkUnpacker(w, decoder)
	err = r.forEachFrame("unpacking", progress, func(payload []byte, size int) error {
		if size == 0 { // not a data frame
			return nil
		}
		return chunks.start(payload, size)
	})

	waitErr := chunks.wait()
	if err != nil {
		return err
	}
	return waitErr
}

// chunkUnpacker decompresses and writes consecutive chunks in parallel. Each goroutine borrows one of freeBuffers,
// which limits their number, and returns it with its error.
type chunkUnpacker struct {
	w           io.WriterAt
	decoder     *zstd.Decoder
	freeBuffers chan *chunkBuffer
	offset      int64 // in w, of the next chunk
}

// newChunkUnpacker returns a chunkUnpacker that starts at offset 0 of w.
func newChunkUnpacker(w io.WriterAt, decoder *zstd.Decoder) *chunkUnpacker {
	freeBuffers := make(chan *chunkBuffer, unpackers)
	for range unpackers {
		freeBuffers <- &chunkBuffer{chunk: make([]byte, 0, chunkSize+decoderSlack)}
	}
	return &chunkUnpacker{w: w, decoder: decoder, freeBuffers: freeBuffers}
}

// start unpacks the next chunk in the background once a buffer is free, or returns the error of an earlier chunk.
func (u *chunkUnpacker) start(packed []byte, size int) error {
	buf := <-u.freeBuffers
	if buf.err != nil {
		u.freeBuffers <- buf
		return buf.err
	}

	buf.packed = append(buf.packed[:0], packed...)
	offset := u.offset
	u.offset += int64(size)

	go func() {
		defer func() { u.freeBuffers <- buf }()
		buf.err = buf.unpackTo(u.w, u.decoder, offset, size)
	}()
	return nil
}

// wait waits for the remaining writes by taking back every buffer, and returns the first error among them.
func (u *chunkUnpacker) wait() (firstErr error) {
	for range unpackers {
		buf := <-u.freeBuffers
		if firstErr == nil {
			firstErr = buf.err
		}
	}
	return firstErr
}

// chunkBuffer holds one chunk before and after decompression, and the error of unpacking it.
type chunkBuffer struct {
	packed, chunk []byte
	err           error
}

// unpackTo decompresses b.packed, which must yield size bytes, and writes them to w at offset.
func (b *chunkBuffer) unpackTo(w io.WriterAt, decoder *zstd.Decoder, offset int64, size int) (err error) {
	b.chunk, err = decoder.DecodeAll(b.packed, b.chunk[:0])
	if err != nil || len(b.chunk) != size {
		return invalid(fmt.Sprintf("the backup is corrupt: cannot decompress the data for offset %d", offset))
	}

	_, err = w.WriteAt(b.chunk, offset)
	return err
}
