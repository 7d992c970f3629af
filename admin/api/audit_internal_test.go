package api

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"qserver/internal/apitypes"
)

func TestAuditKeepsEntryAfterTruncatedLine(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit")
	if err := os.WriteFile(path, []byte(`{"at_ms":1,"wh`), 0o600); err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.DiscardHandler)
	a := OpenAudit(path, log)
	a.Add(apitypes.Change{Do: "purge"})
	a.Close()
	entries, _ := OpenAudit(path, log).entries()
	if len(entries) != 1 || entries[0].Do != "purge" {
		t.Errorf("loaded %v, want the purge", entries)
	}
}
