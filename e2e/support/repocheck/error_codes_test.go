package repocheck

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestErrorCodesAreDocumented(t *testing.T) {
	between := func(file, start, end string) string {
		_, text, _ := strings.Cut(read(t, file), start)
		text, _, _ = strings.Cut(text, end)
		return text
	}
	find := func(pattern, text string) (values []string) {
		for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
			values = append(values, match[1])
		}
		slices.Sort(values)
		return values
	}

	want := find(`\t(?:Code|Applied)\w+ += "(\w+)"`, read(t, "internal/apitypes/errors.go"))
	if len(want) == 0 {
		t.Fatal("found no codes")
	}

	for file, got := range map[string][]string{
		"openapi.yaml": find("- `(\\w+)`:", between("admin/api/openapi.yaml", "\n    Error:\n", "\n    Health:")),
		"http.md":      find("[-|,] `(\\w+)`", between("docs/http.md", "\n| Code |", "\n## ")),
	} {
		if !slices.Equal(got, want) {
			t.Errorf("%s has the codes and outcomes %q, want %q", file, got, want)
		}
	}
}
