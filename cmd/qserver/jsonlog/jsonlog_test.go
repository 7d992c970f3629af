package jsonlog

import (
	"errors"
	"log/slog"
	"math"
	"strings"
	"testing"
	"time"
)

type login struct{ Password string }

func (login) String() string { return "hidden" }

func TestFields(t *testing.T) {
	for _, tt := range []struct {
		name  string
		attrs []any
		want  string
	}{
		{"reserved keys", []any{"time", 1, "level", 2, "msg", 3}, `"attr_time":"1","attr_level":"2","attr_msg":"3"`},
		{"repeated key", []any{"queue", "b", "queue", "c"}, `"queue_2":"b","queue_3":"c"`},
		{"typed keys", []any{"bytes", uint64(7), "tls", true}, `"bytes":7,"tls":true`},
		{"wrong types", []any{"bytes", "many", "seconds", math.NaN()}, `"bytes_text":"many","seconds_text":"NaN"`},
		{"size", []any{"memory", "1KiB"}, `"memory":1024`},
		{"large ID", []any{"epoch", uint64(math.MaxUint64)}, `"epoch":"18446744073709551615"`},
		{"durations", []any{"limit", time.Minute, "seconds", 2.0}, `"limit_seconds":60.000000,"seconds":2.000000`},
		{"error", []any{"err", errors.New("a\nb\xff é")}, `"error":"a\nb\\xff é"`},
		{"Stringer", []any{"who", login{"secret"}}, `"who":"hidden"`},
		{"nil pointer", []any{"at", (*time.Time)(nil)}, `"at":"<nil>"`},
		{"nesting", []any{slog.Group("a", "b", 1), "a.c", []int{1}}, `"a_b":"1","a_c":"[1]"`},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var out strings.Builder
			log := slog.New(NewHandler(&out, slog.LevelWarn)).With("queue", "a")
			log.Info("below the level")
			log.Warn("m", tt.attrs...)

			_, got, _ := strings.Cut(out.String(), `,"level":`)
			if want := `"WARN","msg":"m","severity":"WARNING","queue":"a",` + tt.want + "}\n"; got != want {
				t.Errorf("got  %swant %s", got, want)
			}
		})
	}
}
