package api

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/internal/apitypes"
)

func TestAuditStaysBounded(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit")
	for _, name := range []string{path, path + ".1"} {
		if err := os.WriteFile(name, []byte(strings.Repeat(" ", auditFileSize-10)+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	a := OpenAudit(path, slog.New(slog.DiscardHandler))
	defer a.Close()
	for range 2*changesKept - 1 {
		a.keepLocked(new(auditEntry))
	}

	a.Add(apitypes.Change{Do: "pause"})
	a.Add(apitypes.Change{Do: "resume"})
	if got, want := len(a.recent), changesKept+1; got != want {
		t.Errorf("%d entries are in memory after one beyond the limit, want %d", got, want)
	}
	if files, _ := filepath.Glob(path + "*"); len(files) != 2 {
		t.Errorf("the files are %q, want two", files)
	}
	if text, err := os.ReadFile(path); len(text) > 1000 || !strings.Contains(string(text), "resume") {
		t.Errorf("the current file has %d bytes (%v), want only new entries", len(text), err)
	}
}

func TestRoutineChangesDoNotFloodTheAudit(t *testing.T) {
	a := OpenAudit(filepath.Join(t.TempDir(), "audit"), slog.New(slog.DiscardHandler))
	defer a.Close()
	for _, who := range []string{"app", "app", "other", "app"} {
		a.AddRoutine(apitypes.Change{Who: who, Do: "batch cancel"})
	}
	if len(a.recent) != 2 {
		t.Errorf("got %d entries, want one for each user", len(a.recent))
	}
}
