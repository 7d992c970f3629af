package ulog_test

import (
	"hash/crc32"
	"testing"

	"qserver/e2e/support/faultfs"
	"qserver/storage/ulog"
)

// TestPositionAfter compares After with what Stage returns, over records of all sizes.
func TestPositionAfter(t *testing.T) {
	l := openOn(t, faultfs.New(), 64<<10)
	defer l.Close()
	var p ulog.Position
	body := make([]byte, 40<<10)
	for i := range body {
		body[i] = byte(i * 7)
	}
	for i, n := range []int{0, 1, 200, 16 << 10, 40 << 10, 3} {
		head, body := body[:i], body[:n]
		sum := crc32.Checksum(body, crc32.MakeTable(crc32.Castagnoli))
		want, _ := l.Stage(head, body, sum)
		if p = p.After(head, body, sum); p != want {
			t.Errorf("record %d: got %+v, want %+v", i+1, p, want)
		}
	}
}

// TestPlaceOf keeps the log for a follower: what lies behind its record must not be released.
func TestPlaceOf(t *testing.T) {
	l := openOn(t, faultfs.New(), 8<<10)
	defer l.Close()
	positions := []ulog.Position{{}}
	for range 100 {
		p, _ := l.Stage(make([]byte, 900), nil, 0)
		positions = append(positions, p)
		if err := l.Write(l.Take(), true); err != nil {
			t.Fatal(err)
		}
	}
	for _, lsn := range []uint64{0, 33, 34, 99} {
		place, ok := l.PlaceOf(lsn)
		if !ok {
			t.Fatalf("PlaceOf(%d): gone", lsn)
		}
		if err := l.Release(place); err != nil {
			t.Fatal(err)
		}
		r, err := l.NewReader(positions[lsn], ulog.Place{})
		if err != nil {
			t.Fatalf("reader after %d: %v", lsn, err)
		}
		rec, err := r.Next()
		if err != nil || rec.LSN != lsn+1 {
			t.Fatalf("reader after %d: %+v, %v; want LSN %d", lsn, rec, err, lsn+1)
		}
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
	}
	first := l.Segments()[0].FirstLSN
	if _, ok := l.PlaceOf(first - 1); !ok {
		t.Errorf("PlaceOf(%d): it is gone", first-1)
	}
	if _, ok := l.PlaceOf(first - 2); ok {
		t.Errorf("PlaceOf(%d): want gone", first-2)
	}
}

// TestSumsOf: the sums are those of the positions, within the log and at both its ends.
func TestSumsOf(t *testing.T) {
	dir := t.TempDir()
	l := openIn(t, dir, ulog.Position{}, ulog.Place{})
	defer l.Close()
	body := []byte("0123456789012345678901234567890123456789")
	chains := map[uint64]uint32{0: 0}
	for range 2000 {
		p, _ := l.Stage([]byte("head"), body, crc32.Checksum(body, crc32.MakeTable(crc32.Castagnoli)))
		if err := l.Write(l.Take(), false); err != nil {
			t.Fatal(err)
		}
		chains[p.LSN] = p.Chain
	}
	end := l.Written().LSN
	got, err := ulog.SumsOf(dir, l.Written(), []uint64{end + 1, end, 0, end / 2, end - 1, 500, 501})
	if err != nil || got.After != 0 {
		t.Fatalf("the log begins behind %d, %v", got.After, err)
	}
	want := []uint64{0, 500, 501, end / 2, end - 1, end}
	if len(got.At) != len(want) {
		t.Fatalf("got %d sums, want those of %d", len(got.At), want)
	}
	for i, p := range got.At {
		if p.LSN != want[i] || p.Chain != chains[p.LSN] {
			t.Errorf("got sum %08x of %d, want %08x of %d", p.Chain, p.LSN, chains[want[i]], want[i])
		}
	}
}
