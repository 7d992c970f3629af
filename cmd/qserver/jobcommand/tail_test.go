package jobcommand

import (
	"strings"
	"testing"
	"unicode/utf8"
)

func TestTailOfEndlessOutput(t *testing.T) {
	var output tail
	for range 1000 {
		output.add([]byte(strings.Repeat("紙", 1000)))
	}
	output.add([]byte("\r\n  disk full\r\n"))
	if cap(output.data) > 3*searchedBytes {
		t.Errorf("the tail holds %d bytes", cap(output.data))
	}
	got := output.summary()
	if !utf8.ValidString(got) || !strings.HasPrefix(got, "disk full\n\n") || !strings.HasSuffix(got, "紙\r\n  disk full") {
		t.Errorf("the summary is %q, want valid UTF-8 with disk full first and the end of the output last", got)
	}
}
