package replication

import (
	"errors"
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"qserver/storage/datadir"
)

func TestTokenReplacesReadableFile(t *testing.T) {
	dir, want := t.TempDir(), NewToken()
	if err := errors.Join(WriteToken(dir, NewToken()), os.Chmod(filepath.Join(dir, datadir.TokenName), 0o644), WriteToken(dir, want)); err != nil {
		t.Fatal(err)
	}
	if got, err := readToken(url.PathEscape(dir)); got != want {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}
