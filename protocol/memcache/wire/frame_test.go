package wire_test

import (
	"bytes"
	"testing"

	"qserver/protocol/memcache/wire"
)

// header is that of a request.
func header(opcode byte, key, extras, value int) []byte {
	body := key + extras + value
	return []byte{wire.BinaryRequest, opcode, byte(key >> 8), byte(key), byte(extras), 0, 0, 0,
		byte(body >> 24), byte(body >> 16), byte(body >> 8), byte(body), 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 7}
}

func TestFrameLengths(t *testing.T) {
	for _, tt := range []struct {
		name               string
		opcode             byte
		key, extras, value int
		want               bool
	}{
		{"get", 0x00, 1, 0, 0, true},
		{"get without a key", 0x00, 0, 0, 0, false},
		{"get with extras", 0x00, 1, 4, 0, false},
		{"get with a value", 0x00, 1, 0, 1, false},
		{"key of 250 bytes", 0x00, 250, 0, 0, true},
		{"key of 251 bytes", 0x00, 251, 0, 0, false},
		{"set", 0x01, 1, 8, 5, true},
		{"set without extras", 0x01, 1, 0, 5, false},
		{"body shorter than its parts", 0x01, 9, 8, -1, false},
		{"flush", 0x08, 0, 0, 0, true},
		{"flush with a delay", 0x08, 0, 4, 0, true},
		{"flush with a key", 0x08, 1, 0, 0, false},
		{"stat", 0x10, 0, 0, 0, true},
		{"stat of something", 0x10, 5, 0, 0, true},
		{"noop with a key", 0x0a, 1, 0, 0, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var f wire.Frame
			if !f.Parse(header(tt.opcode, tt.key, tt.extras, tt.value)) || f.Opaque != 9 || f.CAS != 7 {
				t.Fatalf("the header of %+v parsed as %+v, want a valid frame with opaque 9 and CAS 7", tt, f)
			}
			if got := f.Fits(); got != tt.want {
				t.Errorf("got %v, want %v", got, tt.want)
			}
		})
	}
}

func TestResponse(t *testing.T) {
	f := wire.Frame{Opcode: 0x0c, Opaque: 9}
	got := f.AppendResponse([]byte("before"), &wire.Response{Status: wire.StatusNotFound, Extras: []byte{1, 2, 3, 4}, Key: []byte("q"), Size: 5, CAS: 7})
	want := "before\x81\x0c\x00\x01\x04\x00\x00\x01\x00\x00\x00\x0a\x00\x00\x00\x09\x00\x00\x00\x00\x00\x00\x00\x07\x01\x02\x03\x04q"
	if string(got) != want {
		t.Errorf("got  %q\nwant %q", got, want)
	}
}

// FuzzFrame checks that a request that fits has no negative length, and that a get reads back as it was written.
func FuzzFrame(f *testing.F) {
	f.Add(header(0x01, 1, 8, 5), []byte("\x00\x00\x00\x05\x00\x00\x00\x3cq"))
	f.Add(header(0x1e, 1, 4, 0), []byte("\xff\xff\xff\xffq"))
	f.Add(header(0x0d, 1, 0, 0), []byte("q"))
	f.Fuzz(func(t *testing.T, head, body []byte) {
		var frame, again wire.Frame
		if len(head) < wire.HeaderLength || !frame.Parse(head) || !frame.Fits() || len(body) < frame.ExtrasLength+frame.KeyLength {
			return
		}
		if frame.ValueLength < 0 || frame.KeyLength > 250 || frame.BodyLength() > 1<<32-1 {
			t.Fatalf("%+v fits", frame)
		}
		frame.ParseExtras(body[:frame.ExtrasLength])
		if frame.Verb != wire.VerbGet && frame.Verb != wire.VerbGat {
			return
		}
		key := body[frame.ExtrasLength:][:frame.KeyLength]
		b := frame.AppendGet(nil, key)
		again.Parse(b)
		again.ParseExtras(b[wire.HeaderLength:][:again.ExtrasLength])
		if again != frame || !bytes.Equal(b[wire.HeaderLength+again.ExtrasLength:], key) {
			t.Fatalf("wrote %+v, read %+v", frame, again)
		}
	})
}
