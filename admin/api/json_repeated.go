package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
)

// requestDepth is how deeply the objects of a request are nested: an action contains its filter.
const requestDepth = 2

// checkRepeatedFields returns an error if a JSON object has a field twice with different values, of which package json
// would keep only the last. It examines depth levels of objects, and leaves syntax errors for decodeStrict to explain.
func checkRepeatedFields(object []byte, depth int) error {
	isObject := bytes.HasPrefix(bytes.TrimSpace(object), []byte("{"))
	if depth == 0 || !isObject {
		return nil
	}

	decoder := json.NewDecoder(bytes.NewReader(object))
	decoder.Token() // the opening brace

	seen := map[string]json.RawMessage{}
	for decoder.More() {
		name, value, ok := nextJSONField(decoder)
		if !ok {
			break
		}

		folded := strings.ToUpper(name) // package json ignores case
		if earlier, repeated := seen[folded]; repeated && !bytes.Equal(earlier, value) {
			return fmt.Errorf("field %q has several values: give one", name)
		}
		seen[folded] = value

		if err := checkRepeatedFields(value, depth-1); err != nil {
			return err
		}
	}
	return nil
}

// nextJSONField reads one field of an object, and returns false after a syntax error.
func nextJSONField(decoder *json.Decoder) (name string, value json.RawMessage, ok bool) {
	token, _ := decoder.Token() // nil after an error
	name, ok = token.(string)
	if !ok {
		return "", nil, false
	}

	if err := decoder.Decode(&value); err != nil {
		return "", nil, false
	}
	return name, value, true
}
