package journald

import (
	"io"
	"strings"
	"testing"
)

func TestMark(t *testing.T) {
	for text, want := range map[string]string{
		"time=1 level=WARN msg=a\n":                "\n<4>time=1 level=WARN msg=a\n",
		"time=1 level=ERROR\ntime=2 level=DEBUG\n": "\n<3>time=1 level=ERROR\n\n<7>time=2 level=DEBUG\n",
		`{"time":"1","level":"WARN"}`:              "\n<4>" + `{"time":"1","level":"WARN"}`,
		"queue time=1 level=ERROR\n":               "\n<6>queue time=1 level=ERROR\n",
		"\n<3>failed\n":                            "\n<3>failed\n",
	} {
		var got strings.Builder
		n, _ := io.WriteString(Mark(&got, Info), text)
		if got.String() != want || n != len(text) {
			t.Errorf("%q: wrote %q and returned %d, want %q and %d", text, got.String(), n, want, len(text))
		}
	}
}
