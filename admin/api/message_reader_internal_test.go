package api

import (
	"reflect"
	"testing"
)

func TestDecodeBodyFirstAgreesWithPackageJSON(t *testing.T) {
	for text, wantOK := range map[string]bool{
		`{"body_base64":"aGk=","flags":7,"imported":{"due_ms":1}}` + "\n": true,
		`{"body_base64":"","flags":7}`:                                    true,
		`{"body_base64":"aGk=","body_base64":"eA=="}`:                     true,
		`{"body_base64":"aGk=","body":"x"}`:                               true,
		`{"body_base64":"aGk="}`:                                          false,
		`{"body_base64":"aGk=", "key":"a","flags":7}`:                     false,
		`{"body_base64":"aG\/=","flags":7}`:                               false,
		`{"body_base64":"aG` + "\n" + `k=","flags":7}`:                    false,
		`{"body_base64":"aGk","flags":7}`:                                 false,
		`{"body_base64":"aGk=","falgs":7}`:                                false,
		`{"body_base64":"aGk=","flags":7} x`:                              false,
	} {
		got, ok := decodeBodyFirst([]byte(text))
		if ok != wantOK {
			t.Errorf("%q: got ok=%v, want %v", text, ok, wantOK)
		}

		want := new(newMessage)
		if err := decodeStrict([]byte(text), want); ok && (err != nil || !reflect.DeepEqual(got, want)) {
			t.Errorf("%q: got %+v, want %+v, %v", text, got, want, err)
		}
	}
}
