//go:build e2e

package dashboard

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// The demonstration has no users, so it listens on this machine only.
func TestDemoStaysHere(t *testing.T) {
	out, err := exec.Command(harness.Binary(t), "demo", "-admin", "0.0.0.0:0").CombinedOutput()
	if err == nil || !strings.Contains(string(out), "needs a loopback address") {
		t.Errorf("qserver demo -admin 0.0.0.0:0: %v, %s", err, out)
	}
}

// startDemo runs qserver demo, and returns the addresses that it prints.
func startDemo(t *testing.T) *harness.Process {
	t.Helper()
	cmd := exec.Command(harness.Binary(t), "demo", "-admin", "127.0.0.1:0")
	output, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cmd.Process.Signal(os.Interrupt)
		if err := cmd.Wait(); err != nil {
			t.Errorf("qserver demo: %v", err)
		}
	})
	s := new(harness.Process)
	if _, err := fmt.Fscanf(bufio.NewReader(output), "Open http://%s in a browser.\nMemcached clients connect to %s", &s.HTTP, &s.Addr); err != nil {
		t.Fatalf("qserver demo does not print its addresses: %v", err)
	}
	s.Addr = strings.TrimSuffix(s.Addr, ".")
	return s
}

func TestDemoPrintsMemcachedAddress(t *testing.T) {
	t.Parallel()
	s := startDemo(t)
	s.EnqueueJob(t, "mine")
	if got := s.State(t, "jobs"); got.Ready != 1 {
		t.Errorf("got %+v, want one ready message", got)
	}
}

// TestDemo waits for what goes wrong in the demonstration, and looks at it. With -update it makes the pictures of docs/dashboard.md.
// The pictures need a Japanese font, such as Debian's fonts-noto-cjk. To regenerate all of docs/pictures:
//
//	go test -tags e2e ./e2e/dashboard -run 'TestDemo$|JobClasses' -update
func TestDemo(t *testing.T) {
	s := startDemo(t) // its first minute passes while the test waits for its turn
	t.Parallel()
	b := openBrowser(t, s)
	b.as(look{"en", "light", false})
	b.open("")
	b.patience = 2*time.Minute + pageTimeout
	b.until(`/none processed for \d+\sminute/.test(document.body.innerText)`)
	b.patience = pageTimeout

	for _, tt := range []struct {
		file, path, click string
		look              look
	}{
		{"overview", "", "", look{"en", "light", false}},
		{"queue", "queue?name=mail", "", look{"en", "dark", false}},
		{"failures", "failures", "Prawn", look{"en", "light", false}},
		{"dead-letters", "dead", "", look{"en", "light", false}},
		{"redrive", "dead", "Redrive", look{"en", "light", false}},
		{"classes", "classes", "", look{"en", "light", false}},
		{"phone", "", "", look{"en", "light", true}},
		{"phone-dark", "queue?name=mail", "", look{"ja", "dark", true}},
	} {
		b.as(tt.look)
		b.open(tt.path)
		if tt.click != "" {
			b.click(tt.click)
			b.until(`!document.querySelector('dialog [aria-busy]')`)
		}
		for _, fault := range b.faults() {
			t.Errorf("%s: %s", tt.file, fault)
		}
		b.updatePicture(tt.file)
	}
}
