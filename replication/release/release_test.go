package release

import (
	"errors"
	"testing"
)

func TestCheck(t *testing.T) {
	for version, want := range map[string]error{
		"1.0.0":                    ErrTooOld,
		"1.8.3+0123456789ab.dirty": ErrTooOld,
		"1.9.0":                    nil,
		"1.9.0+0123456789ab.dirty": nil,
		"1.10.0":                   nil,
		"2.0.0":                    nil,
		"devel":                    nil,
		"":                         nil,
	} {
		if err := Check("it", version); !errors.Is(err, want) {
			t.Errorf("version %q: got %v, want %v", version, err, want)
		}
	}
}
