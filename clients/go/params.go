package qserver

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"math"
	"reflect"
	"strconv"
)

// exactJSON has the rules of encoding/json, except those that silently change a value.
var exactJSON = jsonv2.JoinOptions(
	json.DefaultOptionsV1(),
	jsontext.AllowInvalidUTF8(false),
	json.UnmarshalArrayFromAnyLength(false),
	jsonv2.WithUnmarshalers(jsonv2.UnmarshalFromFunc(decodeNumberInAny)),
)

// decodeNumberInAny decodes a number as a float64, or as a json.Number if it is an integer that a float64 may round.
func decodeNumberInAny(decoder *jsontext.Decoder, target *any) error {
	if decoder.PeekKind() != '0' {
		return errors.ErrUnsupported // selects the default
	}
	text, err := decoder.ReadValue()
	if err != nil {
		return err
	}

	number, err := strconv.ParseFloat(string(text), 64)
	switch isInteger := !bytes.ContainsAny(text, ".eE"); {
	case isInteger && math.Abs(number) >= 1<<53:
		*target = json.Number(text)
	case err != nil:
		return &json.UnmarshalTypeError{Value: "number", Type: reflect.TypeFor[float64](), Offset: decoder.InputOffset()}
	default:
		*target = number
	}
	return nil
}

// describeWithoutValues describes an error of decoding, whose own text may quote the body, which may be private.
func describeWithoutValues(err error) string {
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		return fmt.Sprintf("invalid JSON at byte %d", syntax.Offset)
	}
	if mismatch, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		// Its Field would include the keys of maps.
		return fmt.Sprintf("the value at byte %d does not fit the type %v", mismatch.Offset, mismatch.Type)
	}
	return fmt.Sprintf("a value was rejected with an error of the type %T", err)
}
