package harness

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestBoundedCommandReportsAHang(t *testing.T) {
	r := &recorder{TB: t}
	cmd := commandWithin(r, time.Second, "sleep", "600")

	err := cmd.Run()
	if want := "sleep 600: did not exit within 1s"; !strings.HasSuffix(r.errors, want) {
		t.Errorf("%s ended with %v and reported %q, want %q", cmd, err, r.errors, want)
	}
}

func TestOnlyASilentSuiteCountsAsHanging(t *testing.T) {
	for name, hangs := range map[string]bool{"slow": false, "hanging": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				suite := &Process{Ended: make(chan struct{})}
				go func() {
					for range 20 {
						time.Sleep(programLimit - time.Second)
						suite.Write([]byte("."))
					}
					if hangs {
						time.Sleep(2 * programLimit)
					}
					close(suite.Ended)
				}()

				silent := suite.fallsSilent()
				if dots := len(suite.Output()); silent != hangs || dots != 20 {
					t.Errorf("reported a hang: %v, after %d of 20 tests", silent, dots)
				}
				<-suite.Ended
			})
		})
	}
}
