package dashboard

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestPlainRetriesSayWhenPartial(t *testing.T) {
	for response, want := range map[string]bool{`{"retries": []}`: false, `{"retries": [], "partial": true}`: true} {
		w := httptest.NewRecorder()
		ServePlain(w, httptest.NewRequest(http.MethodGet, "/retries?plain=1", nil), func(_ string, answer any) error {
			return json.Unmarshal([]byte(response), answer)
		})
		if got := strings.Contains(w.Body.String(), "Not all retries were counted"); got != want {
			t.Errorf("%s: warning shown = %v, want %v", response, got, want)
		}
	}
}

func TestPlainRecurringHeadingsDiffer(t *testing.T) {
	seen := make(map[string]bool)
	for _, c := range plainPages["/recurring"].columns {
		if seen[c.label] {
			t.Errorf("two columns have the heading %s", c.label)
		}
		seen[c.label] = true
	}
}

func TestPlainLogShowsTheAction(t *testing.T) {
	w := httptest.NewRecorder()
	ServePlain(w, httptest.NewRequest(http.MethodGet, "/log?plain=1", nil), func(_ string, answer any) error {
		return json.Unmarshal([]byte(`{"audit": [{"action": "remove", "text": "address=q4"}]}`), answer)
	})
	if want := "remove address=q4"; !strings.Contains(w.Body.String(), want) {
		t.Errorf("got %s, want %q", w.Body, want)
	}
}
