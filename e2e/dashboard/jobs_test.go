//go:build e2e

package dashboard

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

func TestDashboardShowsFrameworkJobs(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	symfony, err := os.ReadFile("../../jobs/jobinfo/testdata/symfony-php.txt")
	if err != nil {
		t.Fatal(err)
	}
	const markup = "<img src=x onerror=alert()>"
	rails := fmt.Sprintf(`{"job_class":%q,"job_id":"1","arguments":[%[1]q,%q]}`, markup, strings.Repeat("x", 2000))
	bury(t, s, "mail", string(symfony), "failed")
	s.API(t, "PATCH queues/mail/settings", map[string]any{"backoff": "fixed:1h"})
	s.Talk(t, fmt.Sprintf("set mail 0 0 %d\r\n%s\r\nget mail\r\nset mail/fail 0 0 6\r\nfailed\r\nquit\r\n", len(rails), rails))

	b := openBrowser(t, s)
	english, japanese := look{"en", "light", false}, look{"ja", "dark", true}
	for _, tt := range []struct {
		look                 look
		path, selector, want string
	}{
		{english, "dead?name=mail&error=failed", ".cut", `App\Message\SendInvoice id: 42, note: "Ann's`},
		{english, "retries?name=mail&error=failed", ".cut", markup + ` "` + markup + `", "xxx`},
		{english, "message?name=mail&id=1", ".job dl", `planApp\Message\Plan::Pro`},
		{japanese, "message?name=mail&id=2", ".job", "引数の一部を省略しています"},
	} {
		b.as(tt.look)
		b.open(tt.path)
		b.until(fmt.Sprintf("document.querySelector(%q)?.textContent.includes(%q)", tt.selector, tt.want))
		b.until("document.documentElement.scrollWidth <= innerWidth && !document.querySelector('main img')")
		for _, fault := range b.faults() {
			t.Errorf("%s: %s", tt.path, fault)
		}
	}
	b.as(english)
	checkTruncationNotice(t, b, s)
	checkCopiedCommand(t, b, s)
}
