//go:build !portable

package main

import (
	"bytes"
	"strings"
	"testing"

	"qserver/e2e/support/testmode"
)

func TestDead(t *testing.T) {
	testmode.SkipIfShort(t, "it starts a real server")
	var out, progress bytes.Buffer
	if err := run(t.Context(), []string{"dead", "-n", "451", "-connections", "3", "-idle-check", "0", "-dir", t.TempDir()}, &out, &progress); err != nil {
		t.Fatal(err)
	}
	got := strings.Join(strings.Fields(out.String()), " ")
	for _, want := range []string{"set, get, bury 451", "start after kill -9", "start after SIGTERM", "kicked 451", "all taken 451"} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in the report:\n%s", want, &out)
		}
	}
}
