package admin_test

import (
	"net/http"
	"strings"
	"testing"

	"qserver/admin"
	"qserver/admin/routes"
	"qserver/storage"
)

// A slave may not have received an object yet, so it refers every change to its master.
func TestSlaveReportsNothingMissing(t *testing.T) {
	store, err := storage.Open(t.TempDir(), storage.Options{Master: "master.test:1978"})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	s := &admin.Server{}
	s.Attach(store)

	bodies := map[string]string{
		"settings":     `{"max_items": 1}`,
		"messages":     `{"body": "x", "join": "cb:b"}`,
		"import-check": `{"dedup": "d"}`,
		"ack":          `{"receipts": [7]}`,
		"requeue":      `{"receipts": [7]}`,
		"fail":         `{"receipts": [7]}`,
		"actions":      `{"do": "redrive"}`,
	}
	variables := strings.NewReplacer(
		"{name}", "q", "{pattern}", "q*", "{id}", "7", "{batch}", "b", "{job}", "j", "/keys", "/keys?key=k")
	for _, route := range routes.Table {
		needsHistory := strings.HasSuffix(route.Path, "/marks") // which this server lacks
		if route.Handler != routes.API || !route.Has(routes.Mutates) || needsHistory {
			continue
		}

		method, path := route.Methods[0], variables.Replace(route.Path)
		body := bodies[path[strings.LastIndex(path, "/")+1:]]
		if method == http.MethodPut {
			body = `{"queue": "q", "line": "0 6 * * *", "body": ""}`
		}
		w := askBody(t, s, method, path, body, "Content-Type", "application/json")
		if w.Code != http.StatusMisdirectedRequest || !strings.Contains(w.Body.String(), "master.test") {
			t.Errorf("%s %s: got %d %s, want 421 and the master's name", method, path, w.Code, w.Body)
		}
	}
}
