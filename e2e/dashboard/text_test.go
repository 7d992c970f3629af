//go:build e2e

package dashboard

import (
	"fmt"
	"net/url"
	"os/exec"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// checkCopiedCommand runs a dialog's command in a shell, exactly as it is displayed.
func checkCopiedCommand(t *testing.T, b *browser, s *harness.Process) {
	testmode.NeedProgram(t, "curl")
	const queue = "it's$HOME"
	const body = "two  spaces '$(echo x)' `echo y` \\' ! \u00a0\u009b\u202e\U000e0041"
	s.API(t, "PATCH queues/"+queue+"/settings", map[string]any{"max_items": "1"})
	b.open("queue?name=" + url.QueryEscape(queue))
	b.click("Enqueue…")
	b.until(fmt.Sprintf(`document.execCommand('insertText', false, decodeURIComponent(%q))`, url.PathEscape(body)))
	b.click("Equivalent command")
	command := b.text("dialog code")
	if out, err := exec.Command("sh", "-c", command).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", command, err, out)
	}
	if out, err := exec.Command("sh", "-c", command).Output(); err == nil || !strings.Contains(string(out), `"error"`) {
		t.Errorf("on a full queue, got %v and %q, want a failure and its reason", err, out)
	}
	harness.MustDial(t, s.Addr).WantTaken(queue, body)
}

// checkTruncationNotice expects the notice only on a form that omits part of the body.
func checkTruncationNotice(t *testing.T, b *browser, s *harness.Process) {
	s.API(t, "POST queues/long/messages", map[string]any{"body": "[" + strings.Repeat("1,", 6000) + "1]"})
	for form, want := range map[string]bool{"text": false, "json": true} {
		b.open(fmt.Sprint("message?name=long&as=", form, "&id=", s.First(t, "long", "ready")))
		if got := strings.Contains(b.text("main"), "truncated"); got != want {
			t.Errorf("12 kB as %s: truncated is %v, want %v", form, got, want)
		}
	}
}
