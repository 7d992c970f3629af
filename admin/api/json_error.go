package api

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"reflect"
	"strings"
)

// explainJSON rewords a decoding error in terms of the request instead of Go types.
func explainJSON(err error) error {
	if corrupt, ok := errors.AsType[base64.CorruptInputError](err); ok {
		return fmt.Errorf("body_base64: %w", corrupt)
	}
	if _, ok := errors.AsType[*json.SyntaxError](err); ok {
		return fmt.Errorf("it is not valid JSON (%w)", err)
	}

	typeErr, ok := errors.AsType[*json.UnmarshalTypeError](err)
	if !ok {
		return err
	}

	mismatch := fmt.Errorf("expected %s, got %s", jsonType(typeErr.Type), typeErr.Value)
	if typeErr.Field == "" {
		return mismatch
	}
	return fmt.Errorf("field %q: %w", strings.ToLower(typeErr.Field), mismatch)
}

// jsonType describes the JSON values that decode into t, for the error message about a field of the wrong type.
func jsonType(t reflect.Type) string {
	zero := reflect.Zero(t)
	switch {
	case t.Kind() == reflect.Pointer:
		return jsonType(t.Elem())
	case zero.CanUint():
		largest := uint64(math.MaxUint64) >> (64 - t.Bits()) // 255 for 8 bits
		return fmt.Sprintf("an integer from 0 to %d", largest)
	case zero.CanInt():
		return "an integer"
	case zero.CanFloat():
		return "a number"
	case t.Kind() == reflect.Bool:
		return "true or false"
	case t.Kind() == reflect.String:
		return "a string"
	case t == reflect.TypeFor[[]byte]():
		return "a base64 string"
	case t.Kind() == reflect.Slice:
		return "an array"
	}
	return "an object"
}
