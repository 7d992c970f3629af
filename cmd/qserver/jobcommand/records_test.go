package jobcommand

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"slices"
	"strings"
	"testing"
)

func TestRecorder(t *testing.T) {
	long := strings.Repeat("x", maxRecordText-1)
	for _, tt := range []struct {
		name         string
		writes, want []string
	}{
		{"line in pieces", []string{"a", "b\nc\r", "\n"}, []string{"ab", "c"}},
		{"no last line end", []string{"a\n\nb"}, []string{"a", "", "b"}},
		{"long line", []string{long, "éz\n"}, []string{long, "éz"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var r recorder
			r.log = slog.New(slog.NewJSONHandler(&r.records, nil))

			var records []byte
			for _, text := range tt.writes {
				records = append(records, r.add([]byte(text))...)
			}
			records = append(records, r.finish()...)

			var got []string
			for line := range bytes.Lines(records) {
				var record struct{ Output string }
				if err := json.Unmarshal(line, &record); err != nil {
					t.Fatal(err)
				}
				got = append(got, record.Output)
			}
			if !slices.Equal(got, tt.want) {
				t.Errorf("got %.20q, want %.20q", got, tt.want)
			}
		})
	}
}
