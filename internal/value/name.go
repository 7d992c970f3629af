package value

import (
	"fmt"
	"unicode/utf8"
)

// MaxName is the longest name of a message group, and the longest job key, in bytes. It is part of the data format.
const MaxName = 128

var errName = fmt.Errorf("expected 1 to %d bytes of UTF-8", MaxName)

// CheckName validates a message group's name or a job key. Case and white space are significant. The name must be
// UTF-8, or JSON could not show it and no filter could match it.
func CheckName(name []byte) error {
	validLength := len(name) > 0 && len(name) <= MaxName
	if !validLength || !utf8.Valid(name) {
		return errName
	}
	return nil
}
