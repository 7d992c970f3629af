package maintenance

import (
	"errors"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// TestExportPathReportsFailedLookup checks that a name does not count as free after an error, because an earlier
// export may have it.
func TestExportPathReportsFailedLookup(t *testing.T) {
	dir := filepath.Join(t.TempDir(), strings.Repeat("x", 300))
	if path, err := exportPath(dir, 1, 2); !errors.Is(err, syscall.ENAMETOOLONG) {
		t.Errorf("exportPath in an overlong directory = %q, %v; want %v", path, err, syscall.ENAMETOOLONG)
	}
}
