package maintenance

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"qserver/internal/httpjson"
	"qserver/replication"
	"qserver/storage"
)

// TestExportPathReportsFailedLookup checks that a name does not count as free after an error, because an earlier
// export may have it.
func TestExportPathReportsFailedLookup(t *testing.T) {
	dir := filepath.Join(t.TempDir(), strings.Repeat("x", 300))
	if path, err := exportPath(dir, 1, 2); !errors.Is(err, syscall.ENAMETOOLONG) {
		t.Errorf("exportPath in an overlong directory = %q, %v; want %v", path, err, syscall.ENAMETOOLONG)
	}
}

// TestRejoinCompletesInterruptedDiscard checks that a repeated rejoin does not report an unrelated history.
func TestRejoinCompletesInterruptedDiscard(t *testing.T) {
	newMaster := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		httpjson.Write(w, http.StatusOK, map[string]any{"role": "master", "history": "ab", "lsn": 9})
	}))
	defer newMaster.Close()

	dir := t.TempDir()
	store, err := storage.Open(dir, storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(store.Close(), os.Mkdir(filepath.Join(dir, "discarded"), 0o700)); err != nil {
		t.Fatal(err)
	}

	var output strings.Builder
	client := replication.Client{Address: newMaster.Listener.Addr().String()}
	err = rejoinDir(t.Context(), dir, client.Address, "-admin "+client.Address, client, &output, &output)
	if err != nil || !strings.Contains(output.String(), "own-records-*") {
		t.Errorf("rejoin printed %q with the error %v, want it to name the saved records", output.String(), err)
	}
}
