package backupfile

import (
	"bytes"
	"errors"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"qserver/storage/datadir"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// frameList keeps each write apart.
type frameList [][]byte

func (l *frameList) Write(p []byte) (int, error) {
	*l = append(*l, slices.Clone(p))
	return len(p), nil
}

func write(t *testing.T, tree []byte) (frames frameList) {
	w, err := NewWriter(&frames, Header{Version: "1.2.3", LSN: 7})
	must(t, err)
	must(t, errors.Join(w.Progress(1, 2), w.BeginTree(Tree{Bytes: int64(len(tree))})))
	for part := range slices.Chunk(tree, 100_000) {
		_, err := w.Write(part)
		must(t, err)
	}
	must(t, w.Finish())
	return frames
}

type memoryFile []byte

func (f memoryFile) WriteAt(p []byte, at int64) (int, error) { return copy(f[at:], p), nil }

func quiet(string, int64, int64) {}

func TestRoundTrip(t *testing.T) {
	const longest = 9 * chunkSize
	random := make([]byte, longest)
	rand.NewChaCha8([32]byte{}).Read(random)
	for name, data := range map[string][]byte{"random": random, "zero": make([]byte, longest), "repeated": bytes.Repeat(random[:1000], longest/1000+1)} {
		for _, size := range []int{1, chunkSize / 4, chunkSize / 2, chunkSize - 1, chunkSize, chunkSize + 1, longest} {
			tree, got := data[:size], bytes.Repeat([]byte("?"), size)
			r, err := NewReader(bytes.NewReader(slices.Concat(write(t, tree)...)))
			must(t, err)
			must(t, r.Unpack(memoryFile(got), quiet))
			if !bytes.Equal(got, tree) || r.Header.LSN != 7 {
				t.Errorf("%d %s bytes: got other data, or the header %+v", size, name, r.Header)
			}
		}
	}
}

// Compressing a whole chunk in one call takes long enough to delay the server's clients.
func TestChunkIsCompressedInSteps(t *testing.T) {
	w, err := NewWriter(new(frameList), Header{})
	must(t, err)
	random, part := rand.NewChaCha8([32]byte{}), make([]byte, chunkSize/4)
	for i := 1; i < 4; i++ {
		random.Read(part)
		_, err := w.Write(part)
		must(t, err)
		if w.packed.Len() < i*len(part) {
			t.Errorf("%d incompressible bytes have yielded only %d", i*len(part), w.packed.Len())
		}
	}
}

// copyOf returns what Copy writes.
func copyOf(file []byte) ([]byte, error) {
	var out bytes.Buffer
	r, err := NewReader(bytes.NewReader(file))
	if err == nil {
		err = r.Copy(&out, quiet)
	}
	return out.Bytes(), err
}

func TestEveryChangeIsDetected(t *testing.T) {
	frames := write(t, slices.Concat(bytes.Repeat([]byte("a"), chunkSize), bytes.Repeat([]byte("b"), chunkSize)))
	file := slices.Concat(frames...)
	if got, err := copyOf(file); err != nil || !bytes.Equal(got, file) {
		t.Fatalf("the copy differs: %v", err)
	}
	refused := func(what string, at int, changed []byte) {
		t.Helper()
		partial, err := copyOf(changed)
		if !errors.Is(err, datadir.ErrCorrupt) {
			t.Errorf("%s %d: got %v", what, at, err)
		}
		if _, err := copyOf(partial); err == nil {
			t.Errorf("%s %d: the copy looks complete", what, at)
		}
	}
	for i := range file {
		refused("truncated at", i, file[:i])
		flipped := slices.Clone(file)
		flipped[i] ^= 2
		refused("flipped bit at", i, flipped)
	}
	for i := range frames {
		refused("missing frame", i, slices.Concat(slices.Concat(frames[:i], frames[i+1:])...))
		refused("repeated frame", i, slices.Concat(slices.Concat(frames[:i+1], frames[i:])...))
		if i > 0 {
			swapped := slices.Clone(frames)
			swapped[i-1], swapped[i] = swapped[i], swapped[i-1]
			refused("swapped frame", i, slices.Concat(swapped...))
		}
	}
}

func TestNewerVersion(t *testing.T) {
	preamble := le.AppendUint32([]byte(magic), version+1)
	if _, err := copyOf(le.AppendUint32(preamble, crc32.Checksum(preamble, castagnoli))); !errors.Is(err, datadir.ErrNewerFormat) {
		t.Errorf("a backup of the next version: got %v, want ErrNewerFormat", err)
	}
}

func TestFailure(t *testing.T) {
	var file bytes.Buffer
	w, err := NewWriter(&file, Header{})
	must(t, err)
	file.Write(w.Failure(errors.New("disk on fire")))
	if _, err := copyOf(file.Bytes()); !errors.Is(err, ErrFailed) || !strings.HasSuffix(err.Error(), ": disk on fire") {
		t.Errorf("a backup that ends in a failure: got %v, want ErrFailed with disk on fire", err)
	}
}

func TestGzipHint(t *testing.T) {
	if _, err := copyOf([]byte("\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\x03")); !errors.Is(err, ErrNoBackup) || !strings.Contains(err.Error(), "gunzip") {
		t.Errorf("got %v, want a hint to run gunzip", err)
	}
}

// preambleOnly accepts the first write, which is the preamble, and fails all others.
type preambleOnly struct{ bytes.Buffer }

func (w *preambleOnly) Write(p []byte) (int, error) {
	if w.Len() > 0 {
		return 0, errors.New("disk failed")
	}
	return w.Buffer.Write(p)
}

func TestFailureInsteadOfHeader(t *testing.T) {
	var out preambleOnly
	w, cause := NewWriter(&out, Header{})

	_, err := NewReader(bytes.NewReader(append(out.Bytes(), w.Failure(cause)...)))
	if !errors.Is(err, ErrFailed) || !strings.Contains(err.Error(), "disk failed") {
		t.Errorf("got %v, want ErrFailed with the server's reason", err)
	}
}
