package jobinfo

import (
	"strings"
	"testing"

	"qserver/e2e/support/testmode"
)

func TestScannerAgreesWithTheParsers(t *testing.T) {
	buffer := make([]byte, 0, maxName)
	step := testmode.Size(1, 7)
	for name, sample := range samples(t) {
		body := []byte(sample)
		for end := len(body); end >= 0; end -= step {
			class, framework := scanClass(nil, body[:end])
			if c := recognize(body[:end]); framework != "" && (c == nil || c.class != string(class) || c.framework != framework) {
				t.Fatalf("%s cut at %d: scanned %s %q, parsed %+v", name, end, framework, class, c)
			}
		}
		parsed := name == "celery-protocol1" || name == "symfony-base64"
		if n := testing.AllocsPerRun(10, func() { AppendClass(buffer, body) }); n > 0 && !parsed {
			t.Errorf("%s: %v allocations, want none", name, n)
		}
		hasID := !strings.HasPrefix(name, "symfony") && !strings.HasPrefix(name, "kind")
		if id := Describe(body).ID; (len(id) == uuidLength) != hasID {
			t.Errorf("%s has the job ID %q", name, id)
		}
	}
}

func TestOrdinaryJSONIsNotParsed(t *testing.T) {
	body := []byte(`{"kind":"shop","companyName":"Shop","displayName":"Ann","uuid":"1"}`)
	if n := testing.AllocsPerRun(10, func() { AppendClass(nil, body) }); n > 0 {
		t.Errorf("%v allocations, want none", n)
	}
}

func TestProducedBodiesHaveTheirClass(t *testing.T) {
	for name, want := range map[string]string{
		"celery-shadow": "shop.welcome", "symfony-signed": `App\Login`, "symfony-signed-retry": `App\Login`,
		"symfony-signed-binary": `App\Login`, "symfony-signed-json": `App\Login`,
	} {
		body := string(produced(t, name))
		bodies := []string{body}
		if name == "symfony-signed-retry" {
			bodies = append(bodies, strings.Replace(body, `s:16:\\\"Runtime`, `s:70016:\\\"`+strings.Repeat("x", 70000)+"Runtime", 1))
		}
		for _, body := range bodies {
			if got := describe(t, body); !strings.Contains(got, " "+want+"|") || strings.HasSuffix(got, want+"|truncated") {
				t.Errorf("%s: got %.100s, want the class %s and arguments", name, got, want)
			}
		}
	}
}

// Metric labels and -class selectors depend on this. The table in package attempts bounds the number of names.
func TestLaravelClassIsTheDisplayName(t *testing.T) {
	for name, want := range map[string]string{"laravel-named": "Sync order #123", "laravel-named-closure": "Greet - Closure ("} {
		if got := describe(t, string(produced(t, name))); !strings.HasPrefix(got, "Laravel "+want) {
			t.Errorf("%s: got %s, want the class %s", name, got, want)
		}
	}
}
