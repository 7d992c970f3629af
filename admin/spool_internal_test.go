package admin

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"testing"
)

func TestSpool(t *testing.T) {
	s, err := newSpool(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer s.file.Close()
	if names, err := os.ReadDir(s.dir); err != nil || len(names) > 0 {
		t.Errorf("a crash would leave %v, %v", names, err)
	}
	s.space = func(string) (free, total int64, err error) { return 1 << 20, 1 << 30, nil }
	random, piece, got := rand.NewChaCha8([32]byte{}), make([]byte, 1<<20), make([]byte, 1<<20)
	for range 3 * spoolRewind >> 20 { // a reader that keeps up needs no more space
		random.Read(piece)
		_, err := s.Write(piece)
		if err == nil {
			_, err = io.ReadFull(s, got)
		}
		if err != nil || !bytes.Equal(got, piece) {
			t.Fatalf("got other bytes, or %v", err)
		}
	}
	var want []byte
	for err == nil && len(want) < 3*spoolRewind { // a stalled one blocks no write
		random.Read(piece)
		if _, err = s.Write(piece); err == nil {
			want = append(want, piece...)
		}
	}
	s.finish(err)
	if got, err := io.ReadAll(s); !errors.Is(err, errSpoolFull) || !bytes.Equal(got, want) {
		t.Errorf("got %d bytes and %v, want %d and %v", len(got), err, len(want), errSpoolFull)
	}
}
