package cli

import "testing"

func TestPrintable(t *testing.T) {
	for _, tt := range []struct{ text, line, lines string }{
		{"a\tb\r\nc\rd", `a\tb\r\nc\rd`, "a\tb\nc\\rd"},
		{"\u3000\u00a0\u200d\ufffd\"\\", "\u3000\u00a0\u200d\ufffd\"\\", "\u3000\u00a0\u200d\ufffd\"\\"},
		{"\x1b\x7f\x9b\u009b\u202e", `\x1b\x7f\x9b\u009b\u202e`, `\x1b\x7f\x9b\u009b\u202e`},
	} {
		if line, lines := Printable(tt.text), PrintableLines(tt.text); line != tt.line || lines != tt.lines {
			t.Errorf("%q: got %q and %q, want %q and %q", tt.text, line, lines, tt.line, tt.lines)
		}
	}
}

func TestWidth(t *testing.T) {
	for text, want := range map[string]int{"e\u0301": 1, "日\u3000": 4, "ｱ": 1, "🚀✅": 4, "…": 1} {
		if got := displayWidth(text); got != want {
			t.Errorf("%q: got %d columns, want %d", text, got, want)
		}
	}
}
