package jsonlog

import (
	"encoding"
	"encoding/json"
	"fmt"
	"log/slog"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	values "qserver/internal/value"
)

// Elasticsearch rejects a line in which a key has another type than before. The key therefore decides the type: these
// lists name the integers and booleans, keys that contain "seconds" hold fractions, and all others hold text.
// TestCallSites checks the lists against the program's log calls.
var (
	integerKeys = strings.Fields(`after attempt before behind_bytes bytes connections connections_closed count
		done exit files format frames held index limit lines lsn max_conns members messages migrated missing_records needed of
		offset own_records parts pid queues remaining sid since_start term total transaction users`)
	booleanKeys = strings.Fields("tls")
)

// reservedKeys belong to the line itself, or have a meaning for log stores. Datadog would attribute a line with a host
// to that machine.
var reservedKeys = strings.Fields(`time level msg severity message timestamp date host hostname service source status
	log stream`)

// toField returns the JSON field for an attribute. A duration gets the suffix _seconds, and a value that does not fit
// its key's type gets _text.
func toField(key string, value slog.Value) slog.Attr {
	key = strings.ReplaceAll(key, ".", "_") // Elasticsearch reads a dot as nesting
	if key == "err" {
		key = "error"
	}
	if slices.Contains(reservedKeys, key) {
		key = "attr_" + key
	}

	if value.Kind() == slog.KindDuration {
		return toField(strings.TrimSuffix(key, "_seconds")+"_seconds", slog.Float64Value(value.Duration().Seconds()))
	}

	text := toText(value)
	switch {
	case key == "memory": // logged with a unit, as in 64MiB
		if size, err := values.ParseSize(text); err == nil {
			return slog.Int64(key, size)
		}
	case slices.Contains(integerKeys, key):
		if number, err := strconv.ParseInt(text, 10, 64); err == nil {
			return slog.Int64(key, number)
		}
	case slices.Contains(booleanKeys, key):
		if value.Kind() == slog.KindBool {
			return slog.Bool(key, value.Bool())
		}
	case strings.Contains(key, "seconds"):
		if number, err := strconv.ParseFloat(text, 64); err == nil && !math.IsNaN(number) && !math.IsInf(number, 0) {
			// Always write a decimal point, or Elasticsearch may index the key as an integer.
			return slog.Any(key, json.Number(strconv.FormatFloat(number, 'f', 6, 64)))
		}
	default:
		return slog.String(key, text)
	}
	return slog.String(key+"_text", text)
}

// toText formats a value as slog's TextHandler does, so that a type's String method still hides its secrets.
func toText(value slog.Value) string {
	switch content := value.Any().(type) {
	case time.Time:
		return content.Format(time.RFC3339Nano)
	case []byte:
		return escapeInvalid(string(content))
	case encoding.TextMarshaler:
		if v := reflect.ValueOf(content); v.Kind() == reflect.Pointer && v.IsNil() {
			break // MarshalText may panic
		}
		if text, err := content.MarshalText(); err == nil {
			return escapeInvalid(string(text))
		}
	}
	return escapeInvalid(fmt.Sprintf("%+v", value.Any()))
}

// escapeInvalid writes each byte that is not UTF-8 in the form \xff. JSON would replace all of them with one character.
func escapeInvalid(text string) string {
	if utf8.ValidString(text) {
		return text
	}

	var escaped strings.Builder
	for text != "" {
		char, size := utf8.DecodeRuneInString(text)
		if char == utf8.RuneError && size == 1 {
			fmt.Fprintf(&escaped, `\x%02x`, text[0])
		} else {
			escaped.WriteString(text[:size])
		}
		text = text[size:]
	}
	return escaped.String()
}
