package api

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/admin/journal"
	"qserver/internal/apitypes"
	"qserver/storage"
)

func TestAuditLogsAreMerged(t *testing.T) {
	st, err := storage.Open(t.TempDir(), storage.Options{SegmentBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	dir := t.TempDir()
	open := func(name string) *Audit {
		a := OpenAudit(filepath.Join(dir, name), slog.New(slog.DiscardHandler))
		t.Cleanup(a.Close)
		a.Share(journal.NewGroup(st).Audit)
		return a
	}
	want := func(a *Audit, want string) {
		t.Helper()
		a.Sync()
		var got []string
		for after, more := int64(0), true; more; { // in pages of one
			more = false
			a.eachBefore(after, func(n int64, c *apitypes.Change) bool {
				got, after, more = append(got, c.Do), n, true
				return false
			})
		}
		if strings.Join(got, " ") != want {
			t.Errorf("got %q, want %s", got, want)
		}
	}
	if err := os.WriteFile(filepath.Join(dir, "b"), []byte(`{"at_ms":5,"who":"","from":"","do":"old","result":"ok"}`+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	a := open("a")
	a.Add(apitypes.Change{Do: "same"})
	a.Add(apitypes.Change{Do: "same"})
	deny := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) })
	a.Recorded("denied", "", deny).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", nil))
	for range 2 { // a restart adds no duplicates
		want(open("b"), "same same old")
		want(a, "denied same same old")
		a = open("a")
	}
}
