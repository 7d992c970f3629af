package cli

import (
	"strings"
	"testing"
)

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
	for text, want := range map[string]int{"e\u0301": 1, "日\u3000": 4, "ｱ": 1, "🚀✅": 4, "…": 1, "👩\u200d💻": 2} {
		if got := columns.StringWidth(text); got != want {
			t.Errorf("%q: got %d columns, want %d", text, got, want)
		}
	}
}

func TestShortenKeepsCharactersWhole(t *testing.T) {
	for width, want := range []string{"", "…", "…", "日…", "日…", "日👩\u200d💻…", "日👩\u200d💻ab"} {
		if got := Shorten("日👩\u200d💻ab", width); got != want {
			t.Errorf("%d columns: got %q, want %q", width, got, want)
		}
	}
}

func TestSelectorEscapesOnlyDangerousQuotes(t *testing.T) {
	for text, escaped := range map[string]bool{
		`KeyError: 'sku'`:                              false,
		`[App\Jobs\Sync] can't connect`:                true,
		`undefined method 'to_s' for #<Order> - $1`:    false,
		`Class 'App\Mail' not found in 'user service'`: true,
		`no '$(touch x)'`:                              true,
		"no '`touch x`'":                               true,
		`no '; touch x; '`:                             true,
		`'=ls' failed`:                                 true, // zsh expands =COMMAND
		`no ' -delete -yes '`:                          true,
		`no ' '-delete' '`:                             true,
		`no ' \-delete '`:                              true,
		`no 'a\' $(touch x)`:                           true,
		`$(touch x) isn't there`:                       true,
	} {
		want := text
		if escaped {
			want = strings.ReplaceAll(text, "'", `\x27`)
		}
		if got := Selector(text); got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}
