//go:build e2e

package dashboard

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// startFollower starts the production set-up and returns a follower. It ends the test first if a tool is missing.
func startFollower(t testing.TB, serverFlags ...string) *harness.Process {
	t.Helper()
	findChromium(t)
	findCertutil(t)
	return harness.StartProduction(t, serverFlags...).Follower()
}

func findCertutil(t testing.TB) string {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skip("only on Linux does Chromium take its CAs from a directory")
	}
	return testmode.NeedProgram(t, "certutil")
}

// trusting gives Chromium a private home, whose NSS database has this CA.
func trusting(t testing.TB, caFile string) chromedp.ExecAllocatorOption {
	t.Helper()
	certutil := findCertutil(t)
	home := harness.DataDir(t) // unlike t.TempDir, it tolerates a late write by one of Chromium's processes
	database := filepath.Join(home, ".pki", "nssdb")
	if err := os.MkdirAll(database, 0o700); err != nil {
		t.Fatal(err)
	}

	for _, argv := range [][]string{
		{certutil, "-d", "sql:" + database, "-N", "--empty-password"},
		{certutil, "-d", "sql:" + database, "-A", "-n", "qserver", "-t", "C,,", "-i", caFile},
	} {
		if err := harness.RunIn(home, argv); err != nil {
			t.Fatal(err)
		}
	}
	return chromedp.Env("HOME=" + home)
}

func (b *browser) loginAsOperator(p *harness.Production) {
	b.t.Helper()
	b.at = "login"
	b.do(chromedp.Navigate(b.base + "login"))
	b.login(harness.Operator, p.Password(harness.Operator))
	b.until(`location.pathname === '/' && document.querySelector('main > *')`)
}

// checkUnknownCAIsRefused shows that the browser of these tests verifies certificates.
func checkUnknownCAIsRefused(t *testing.T, s *harness.Process) {
	t.Helper()
	other := harness.NewAuthority(t, t.TempDir(), "other")
	ctx, cancel := chromedp.NewContext(newChromium(t, trusting(t, other.File)))
	defer cancel()

	const want = "ERR_CERT_AUTHORITY_INVALID"
	err := chromedp.Do(ctx, chromedp.Navigate(s.URL("/login")))
	if !strings.Contains(harness.ErrText(err), want) {
		t.Errorf("%s with another CA: got %v, want %s", s.URL("/login"), err, want)
	}
}
