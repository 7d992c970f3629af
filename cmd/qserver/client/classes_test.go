package client

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/golden"
	"qserver/internal/apitypes"
)

func TestJobClassCommands(t *testing.T) {
	var answers map[string]json.RawMessage
	text, err := os.ReadFile("testdata/classes.json")
	if err == nil {
		err = json.Unmarshal(text, &answers)
	}
	if err != nil {
		t.Fatal(err)
	}
	var all strings.Builder
	for _, line := range []string{
		"classes", "classes -sort change -n 1", "classes -sort failed -n 1 -json", "classes -search Sync", "classes -class Sync", "classes mail",
		"classes idle", "classes nothing", "classes -sort size", "classes -state dead",
		"history", "history -n 1", "history -json -n 1", "history off", "history down", "history -id 1,2",
		"history -since 2", "history -since 2026-01-02 -until 2026-01-02", "history -ignore-case",
		"dead mail", "workers", "top",
		`redrive mail -error [A]\x1b`,
	} {
		fmt.Fprintf(&all, "$ qserver %s\n%s\n", line, runWithAnswers(t, answers, strings.Fields(line)...))
	}
	golden.Equal(t, "classes.txt", []byte(all.String()))
}

func TestNarrowTerminalKeepsWhatSelects(t *testing.T) {
	var out strings.Builder
	group := apitypes.ErrorGroup{Error: "the mail server is unreachable",
		Classes: []apitypes.ClassCount{{Class: `App\Jobs\SendInvoice`, Count: 1}}}
	err := writeErrors(cli.Screen{Writer: &out, Width: 80}, []apitypes.ErrorGroup{group}, nil)
	if want := `[App\Jobs\SendInvoice] the mail server is unreachable`; err != nil || !strings.Contains(out.String(), want) {
		t.Errorf("got %q, %v; want %q", out.String(), err, want)
	}
}

func TestListedQuotesAreReadableAndCanBePasted(t *testing.T) {
	answers := map[string]json.RawMessage{
		"GET /api/v1/queues/mail/errors": []byte(`{"errors": [{"queue": "mail", "error": "KeyError: 'sku'", "count": 1}]}`),
	}
	if got, want := runWithAnswers(t, answers, "dead", "mail"), "KeyError: 'sku'\n"; !strings.Contains(got, want) {
		t.Errorf("dead printed %q, want %q", got, want)
	}

	// The second is what a shell makes of the row between single quotes.
	for _, pasted := range []string{"KeyError: 'sku'", "KeyError: sku", `KeyError: \x27sku\x27`} {
		got := runWithAnswers(t, answers, "redrive", "mail", "-error", pasted)
		if want := `"error":"KeyError: 'sku'"`; !strings.Contains(got, want) {
			t.Errorf("redrive -error %q: got %q, want a request with %s", pasted, got, want)
		}
	}
}

func TestErrorThatMayHaveLostItsQuotesIsRefused(t *testing.T) {
	answers := map[string]json.RawMessage{
		"GET /api/v1/queues/mail/errors": []byte(`{"errors": [{"queue": "mail", "error": "KeyError: 'sku'", "count": 1},
			{"queue": "mail", "error": "KeyError: sku", "count": 2}]}`),
	}
	for pasted, want := range map[string]string{
		"KeyError: sku":         "exit code 64: -error fits two errors",
		`KeyError: \x27sku\x27`: `"error":"KeyError: 'sku'"`,
	} {
		if got := runWithAnswers(t, answers, "redrive", "mail", "-error", pasted); !strings.Contains(got, want) {
			t.Errorf("redrive -error %q: got %q, want %q", pasted, got, want)
		}
	}
}
