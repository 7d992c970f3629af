package client

import (
	"strings"
	"testing"
	"unicode/utf8"

	"qserver/internal/apitypes"
)

func TestPreviewFitsTheTerminal(t *testing.T) {
	long := strings.Repeat("long ", 30)
	preview := actionPreview{queue: "mail", server: "q1:1978", action: &bulkRequest{Do: "delete", State: "dead"}}
	preview.action.Filter.Search = new("4999")
	preview.Count = apitypes.Count{
		Count:  1,
		Unread: new(int64(1)),
		Fields: []apitypes.FieldCount{{Field: long, Count: 1}},
		Samples: []apitypes.Message{{
			State: "dead",
			Job:   &apitypes.Job{Class: `App\Jobs\SendInvoice`, Arguments: []apitypes.Argument{{Value: long}}},
			Match: &apitypes.Match{Field: "order", Text: "4999"},
			Error: "Timeout: " + long,
		}},
	}

	text := preview.text(80)
	for line := range strings.SplitSeq(text, "\n") {
		if width := utf8.RuneCountInString(line); width > 80 {
			t.Errorf("the line %q has %d columns, want at most 80", line, width)
		}
	}
	for _, want := range []string{`App\Jobs\Send`, "order: 4999", "Timeout", "docs/erasure.md"} {
		if !strings.Contains(text, want) {
			t.Errorf("the preview lacks %q:\n%s", want, text)
		}
	}
}
