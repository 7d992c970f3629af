package client

import (
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"sync/atomic"
	"testing"

	"qserver/cmd/qserver/cli"
)

func TestBrokenDownloadStartsOverOnlyForAFile(t *testing.T) {
	var downloads atomic.Int32
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/api/v1/backup" {
			downloads.Add(1)
			w.(http.Flusher).Flush()
			panic(http.ErrAbortHandler)
		}
	}))
	defer node.Close()

	for destination, want := range map[string]int32{filepath.Join(t.TempDir(), "backup"): 2, "-": 1} {
		err := backup(t.Context(), []string{destination, "-admin", node.URL + "," + node.URL}, nil, io.Discard, io.Discard)
		if got := downloads.Swap(0); got != want || cli.ExitCode(err) != cli.ExitUnavailable {
			t.Errorf("backup %s: got %d downloads and %v, want %d and exit code 69", destination, got, err, want)
		}
	}
}
