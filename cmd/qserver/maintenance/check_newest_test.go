package maintenance

import (
	"bytes"
	"errors"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/storage"
	"qserver/storage/backupfile"
)

func TestCheckNewest(t *testing.T) {
	_, store := logFolder(t)
	var snapshot bytes.Buffer
	err := store.Snapshot(t.Context(), func(s *storage.Snapshot) error {
		if err := s.Verify(func(_, _ int64) error { return nil }); err != nil {
			return err
		}
		_, err := s.WriteTo(&snapshot)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	backup := func(second int64, lsn uint64) []byte {
		var file bytes.Buffer
		w, err := backupfile.NewWriter(&file, backupfile.Header{Created: time.Unix(second, 0), LSN: lsn})
		if err != nil {
			t.Fatal(err)
		}

		beginErr := w.BeginTree(backupfile.Tree{Bytes: int64(snapshot.Len())})
		_, writeErr := w.Write(snapshot.Bytes())
		if err := errors.Join(beginErr, writeErr, w.Finish()); err != nil {
			t.Fatal(err)
		}
		return file.Bytes()
	}

	t.Chdir(t.TempDir())
	for name, content := range map[string][]byte{
		"old": backup(1, 9), "truncated": backup(2, 9)[:200], "new": backup(3, 1), "same-second": backup(3, 2),
		"empty": nil, "snapshot": snapshot.Bytes(),
	} {
		if err := os.WriteFile(name, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	for _, tt := range []struct {
		args, want string
		code       int
	}{
		{"old new truncated", "new\n", 0},
		{"new same-second old", "same-second\n", 0},
		{"old truncated", "", cli.ExitData},
		{"new empty", "", cli.ExitData},
		{"new snapshot", "", cli.ExitData},
		{"*.qbak", "", cli.ExitNoInput},
		{"", "", cli.ExitUsage},
		{"new -", "", cli.ExitUsage},
		{"new -json", "", cli.ExitUsage},
	} {
		var got strings.Builder
		err := check(t.Context(), strings.Fields("-newest "+tt.args), nil, &got, io.Discard)
		if got.String() != tt.want || cli.ExitCode(err) != tt.code {
			t.Errorf("check -newest %s prints %q and exits with %d (%v), want %q and %d",
				tt.args, &got, cli.ExitCode(err), err, tt.want, tt.code)
		}
	}
}
