package main

import (
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

func TestConcurrentPasswd(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "users")
	var wg sync.WaitGroup
	for i := range 20 {
		wg.Go(func() {
			kept, removed := fmt.Sprint("kept", i), fmt.Sprint("removed", i)
			for _, step := range [][2]string{{"-token", removed}, {"-token", kept}, {"-delete", removed}} {
				if _, err := harness.Run(t, "passwd", step[0], path, step[1]); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	file, err := readUsers(path, false)
	if err != nil {
		t.Fatal(err)
	}
	for i := range 20 {
		if !file.Has(fmt.Sprint("kept", i)) || file.Has(fmt.Sprint("removed", i)) {
			t.Errorf("a change of writer %d is lost", i)
		}
	}
}

// With users, put authenticates with the data directory's token, and the server sends its challenge before it reads the body.
func TestPutLargeMessages(t *testing.T) {
	t.Parallel()
	users := filepath.Join(t.TempDir(), "users")
	harness.WriteAccounts(t, users, "ann", "password")
	body := strings.Repeat("x", testmode.Size(3<<20, 300<<10)) // net/http discards at most 256 KiB of an unread body
	for _, args := range [][]string{nil, {"-auth-file", users}} {
		admin := harness.StartNode(t, append(args, "-admin", harness.FreeAddress(t), "-max-item-size", fmt.Sprint(len(body)))...).HTTP
		for _, lines := range []string{"-lines=false", "-lines"} {
			harness.PipeTo(t, body, "put", "q", "-admin", admin, lines)
			if got := harness.MustRun(t, "take", "q", "-raw", "-n", "2", "-admin", admin); got != body {
				t.Errorf("%q %s: got %d bytes, want %d", args, lines, len(got), len(body))
			}
		}
		if err := run(t.Context(), []string{"put", "q", strings.Repeat(body, 8), "-admin", admin}, nil, io.Discard, io.Discard); !strings.Contains(harness.ErrText(err), "-max-item-size") {
			t.Errorf("%q: got %.300v, want the server's reason", args, err)
		}
	}
}

func TestControlCharactersOnTerminal(t *testing.T) {
	needTerminal(t)
	t.Parallel()
	admin := harness.StartNode(t, "-admin", harness.FreeAddress(t)).HTTP
	const body = "a\x1b[1mb\u009bc"
	for range 4 {
		harness.MustRun(t, "put", "q", body, "-admin", admin)
	}
	harness.MustRun(t, "pause", "other", "-reason", "b\u202ec", "-admin", admin)
	if got := harness.PipeTo(t, "", "take", "q", "-admin", admin); got != body+"\n" {
		t.Errorf("a pipe got %q", got)
	}
	x := openTerminal(t, admin, "bash", "--norc", "--noprofile")
	x.shows("$")
	const plain, inJSON = `a\x1b[1mb\u009bc`, `a\u001b[1mb\u009bc`
	for i, tt := range [][2]string{{"peek q", plain}, {"peek q -raw", plain}, {"peek q -json", inJSON},
		{"take q", plain}, {"take q -raw", plain}, {"take q -json", inJSON}, {"audit -json", `b\u202ec`}} {
		x.types(fmt.Sprintf("clear; qserver %s; echo; echo step''%d", tt[0], i), "Enter")
		if screen := x.shows(fmt.Sprint("step", i)); !strings.Contains(strings.ReplaceAll(screen, "\n", ""), tt[1]) {
			t.Errorf("%s shows\n%s\nwant %s", tt[0], screen, tt[1])
		}
	}
}
