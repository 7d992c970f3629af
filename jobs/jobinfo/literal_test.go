package jobinfo

import (
	"strings"
	"testing"
)

func TestIsLiteral(t *testing.T) {
	bodies := map[string]bool{
		"ann@example.com":                true,
		`{"to": "ann", "at": "s:12:30"}`: true,
		`a:1:{s:2:"to";s:3:"ann";}`:      false,
		`{"user": "s:3:\"ann\";"}`:       false,
	}
	for name, body := range samples(t) {
		bodies[body] = strings.HasPrefix(name, "activejob") || strings.HasPrefix(name, "kind")
	}

	for body, want := range bodies {
		if got := IsLiteral([]byte(body)); got != want {
			t.Errorf("IsLiteral(%.200q) = %v, want %v", body, got, want)
		}
	}
}
