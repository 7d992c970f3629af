package httpjson

import (
	"bytes"
	"encoding/json"
	"reflect"
	"strings"
	"testing"
	"unicode/utf8"

	"qserver/internal/apitypes"
)

func TestBodiesAgreeWithPackageJSON(t *testing.T) {
	bodies := []string{"", "a", "\xff\x00", `"body":"x","body_base64":""`, "<\u2028\x00\n", strings.Repeat("\xfe", 100_000)}
	for _, unit := range []string{`\`, `\"`, "€😀"} {
		for _, shift := range []string{"", "a", "aa", "aaa"} { // so that a piece ends at each byte of the unit
			bodies = append(bodies, shift+strings.Repeat(unit, 70_000))
		}
	}

	for _, body := range bodies {
		bare := apitypes.TakenMessage{Group: "body", Key: `"body_base64":""\`, Size: len(body), Base64: []byte{}, Batch: "size"}
		whole := bare
		whole.Base64 = []byte(body)
		if utf8.ValidString(body) {
			whole.Body = body
		}
		bareJSON, _ := json.Marshal(bare)
		wholeJSON, _ := json.Marshal(whole)

		var written bytes.Buffer
		if err := WriteWithBody(&written, bareJSON, []byte(body)); err != nil {
			t.Fatal(err)
		}
		var decoded apitypes.TakenMessage
		if err := json.Unmarshal(written.Bytes(), &decoded); err != nil || !reflect.DeepEqual(decoded, whole) {
			t.Errorf("%.20q: wrote %.200s (%v), want the same as %.200s", body, &written, err, wholeJSON)
		}
		if strings.ContainsAny(written.String(), "\n\u2028") {
			t.Errorf("%.20q: wrote %.200s, want no character at which a reader may split lines", body, &written)
		}

		for _, input := range [][]byte{wholeJSON, written.Bytes()} {
			text, got, err := ReadWithoutBodies(bytes.NewReader(input))
			if err != nil || !bytes.Equal(text, bareJSON) || len(got) != 1 || string(got[0]) != body {
				t.Errorf("%.200s: read %s with %.20q (%v), want %s with %.20q", input, text, got, err, bareJSON, body)
			}
		}
	}
}

func TestReadWithoutBodiesGivesUpOnOtherContent(t *testing.T) {
	for _, unit := range []string{`"` + strings.Repeat("a", 1022) + `"`, strings.Repeat("a", 1024)} { // many strings, and one
		input := strings.NewReader(`"` + strings.Repeat(unit, 17<<10))
		if _, _, err := ReadWithoutBodies(input); err == nil || input.Len() == 0 {
			t.Errorf("%.5s: got %v with %d bytes unread, want an error before the end", unit, err, input.Len())
		}
	}
}

func TestReadWithoutBodiesRefusesBrokenBodies(t *testing.T) {
	for _, input := range []string{`{"body_base64":"aGk=`, `{"body_base64":"aGk"}`, `{"body_base64":"a!k="}`, `{"id":1,"body":"a\"}`} {
		if _, bodies, err := ReadWithoutBodies(strings.NewReader(input)); err == nil {
			t.Errorf("%s: got %q, want an error", input, bodies)
		}
	}
}
