package api

import (
	"bytes"
	"strings"
	"testing"
	"time"
)

// decodeInPieces returns the body of a message whose buffer is emptied at each of the offsets.
func decodeInPieces(text string, cuts ...int) (body []byte, extracted int64, err error) {
	var b bodyPieces
	var buffer []byte
	from := 0
	for _, cut := range cuts {
		if buffer, err = b.extract(append(buffer, text[from:cut]...)); err != nil {
			return nil, 0, err
		}
		from = cut
	}
	buffer = append(buffer, text[from:]...)
	m, err := (&messageReader{extractedBody: b}).decode(buffer)
	if err != nil {
		return nil, 0, err
	}
	p, err := m.toPutRequest(time.Now())
	return p.Body, b.size, err
}

func TestBodyPiecesAgreeWithPackageJSON(t *testing.T) {
	for _, text := range []string{
		`{"body":"aé日本😀\n\"\\\\u0041\u00e9\ud83d\ude00\uD83D\uDE00\ud83dx\ude00\\"}`,
		` { "trace" : "\"body\":\"", "flags":1, "Body" : "text" , "dedup":"d"}`,
		`{"body":null,"body_base64":"\/\/\/+YWJj\r\nZGVmZw\u003d=","flags":2}`,
		`{"body_base64":"YWJjZGVm"}`,
		`{"body_base64":"YQ==YWJjYWJj"}`,
		`{"body_base64":"YWJjéYWJj"}`,
		`{"body_base64":"YWJjY"}`,
		`{"body_base64":"YWJjZGVm\/\/\/+YWJj\r\nZw==","flags":2}`,
		`{"body_base64":"YWJjZGVm\"YWJj"}`,
		`{"body_base64":"YWJjZGVm","body":"abc"}`,
		`{"body_base64":"YWJj` + "\r\n\r\n" + `ZGVmZw=="}`,
		`{"body":"abc","body_base64":"YWJj"}`,
		`{"body":"abc\x\u12"}`,
		"{\"body\":\"abc\xffdef\"}",
		`{"body":"abc`,
		`["body","abc"]`,
	} {
		want, _, wantErr := decodeInPieces(text)
		if got, _, err := decodeInPieces(text + strings.Repeat(" ", 5000)); (err == nil) != (wantErr == nil) || !bytes.Equal(got, want) {
			t.Fatalf("%s as a long message: got %q (%v), want %q (%v)", text, got, err, want, wantErr)
		}

		for i := range len(text) + 1 {
			for j := i; j <= len(text); j++ {
				got, extracted, err := decodeInPieces(text, i, j)
				if (err == nil) != (wantErr == nil) {
					t.Fatalf("%s cut at %d and %d: got error %v, want %v", text, i, j, err, wantErr)
				}
				if err != nil {
					continue
				}
				if !bytes.Equal(got, want) {
					t.Fatalf("%s cut at %d and %d: got %q, want %q", text, i, j, got, want)
				}
				if j == len(text) && extracted == 0 {
					t.Fatalf("%s cut at %d and at its end: nothing was extracted, want some of the body", text, i)
				}
			}
		}
	}
}

func TestLongBase64BypassesPackageJSON(t *testing.T) {
	var reader messageReader
	msg, err := reader.decode([]byte(`{"body_base64":"` + strings.Repeat("YWJj", 3000) + `","flags":2}`))
	if err != nil || string(msg.Base64) != strings.Repeat("abc", 3000) || msg.Flags != 2 {
		t.Fatalf("got %.100v (%v), want the body and flags", msg, err)
	}
	if reader.extractedBody.size == 0 {
		t.Error("package json has decoded the whole body")
	}
}

func TestBodyPiecesNeverMixTwoBodies(t *testing.T) {
	for _, text := range []string{`{"body":"first","body":"second"}`, `{"body":"first","body":null}`} {
		if got, _, err := decodeInPieces(text, 12); err == nil {
			t.Errorf("%s: got %q", text, got)
		}
	}
}
