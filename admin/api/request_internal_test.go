package api

import (
	"encoding/json"
	"reflect"
	"testing"

	"qserver/e2e/support/testmode"
)

func TestDecodeStrictAgreesWithPackageJSON(t *testing.T) {
	for _, text := range []string{
		`{"body_base64":"aGk=","flags":7,"imported":{"due_ms":1}}` + "\n",
		`{"body_base64":""}`,
		`{"body_base64":"aGk=","body_base64":"eA=="}`,
		`{"body_base64":"aG\/=\n"}`,
		`{"body_base64":"aGk"}`,
		`{"BODY":"\ud800","group_limit":null,"priority":null}`,
		`{"body":"x","flags":-1}`,
		`{"body":"x"} x`,
	} {
		var got, want newMessage
		gotErr := decodeStrict([]byte(text), &got)
		wantErr := json.Unmarshal([]byte(text), &want)
		if (gotErr == nil) != (wantErr == nil) || (gotErr == nil && !reflect.DeepEqual(got, want)) {
			t.Errorf("%q: got %+v, %v, want %+v, %v", text, got, gotErr, want, wantErr)
		}
	}
}

func TestDecodeStrictAllocatesOnlyTheMessage(t *testing.T) {
	if testmode.Race {
		t.Skip("the race detector empties pools")
	}

	for _, text := range [][]byte{[]byte(`{"body_base64":"aGk="}`), []byte(`{"body":"hello"}`)} {
		if got := testing.AllocsPerRun(100, func() { decodeStrict(text, new(newMessage)) }); got > 3 {
			t.Errorf("%s: got %v allocations, want at most 3", text, got)
		}
	}
}
