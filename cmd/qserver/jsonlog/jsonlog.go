// Package jsonlog writes a log as JSON lines that log stores accept without further setup. Start reading at
// [NewHandler]. fields.go has the rules for keys and values.
package jsonlog

import (
	"context"
	"io"
	"log/slog"
	"slices"
	"strconv"
)

// NewHandler returns a handler that writes each record as one flat JSON object, in a single Write. The object starts
// with time, level, msg and severity, and has no key twice. A nil level means Info.
func NewHandler(w io.Writer, level slog.Leveler) slog.Handler {
	return handler{json: slog.NewJSONHandler(w, &slog.HandlerOptions{Level: level})}
}

type handler struct {
	json   slog.Handler
	fields []slog.Attr // from WithAttrs
	prefix string      // from WithGroup
}

func (h handler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.json.Enabled(ctx, level)
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.fields = slices.Clone(h.fields)
	for _, attr := range attrs {
		h.fields = appendField(h.fields, h.prefix, attr)
	}
	return h
}

func (h handler) WithGroup(name string) slog.Handler {
	h.prefix = groupPrefix(h.prefix, name)
	return h
}

func (h handler) Handle(ctx context.Context, record slog.Record) error {
	fields := slices.Clone(h.fields)
	for attr := range record.Attrs {
		fields = appendField(fields, h.prefix, attr)
	}

	flat := slog.NewRecord(record.Time, record.Level, escapeInvalid(record.Message), record.PC)
	flat.AddAttrs(slog.String("severity", severity(record.Level)))
	flat.AddAttrs(fields...)
	return h.json.Handle(ctx, flat)
}

// severity returns Google Cloud Logging's name for a level. Without it, all of standard error counts as errors there.
func severity(level slog.Level) string {
	if level == slog.LevelWarn {
		return "WARNING"
	}
	return level.String()
}

// appendField appends the fields for attr, of which a group has several. A repeated key gets a number, as in queue_2.
func appendField(fields []slog.Attr, prefix string, attr slog.Attr) []slog.Attr {
	value := attr.Value.Resolve()
	if value.Kind() == slog.KindGroup {
		for _, member := range value.Group() {
			fields = appendField(fields, groupPrefix(prefix, attr.Key), member)
		}
		return fields
	}
	if attr.Key == "" {
		return fields
	}

	field := toField(prefix+attr.Key, value)
	key := field.Key
	isTaken := func(other slog.Attr) bool { return other.Key == field.Key }
	for n := 2; slices.ContainsFunc(fields, isTaken); n++ {
		field.Key = key + "_" + strconv.Itoa(n)
	}
	return append(fields, field)
}

func groupPrefix(prefix, group string) string {
	if group == "" {
		return prefix
	}
	return prefix + group + "_"
}
