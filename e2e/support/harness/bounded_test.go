package harness

import (
	"strings"
	"testing"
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
